#include "nvml/dl_driver.h"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>

#include "base/text.h"

namespace ndp::nvml {
namespace {

// Nullopt if the call fails.
template <typename T, typename... Params, typename... Args>
std::optional<T> Optional(const Library& lib, const Function<Params...>& function, Args... args) {
  T value{};
  if (!lib.Call(function, args..., &value)) return std::nullopt;
  return value;
}

// The values that a GPU can work without.
void ReadUse(const Library& lib, abi::Device device, HealthSample& sample) {
  const auto read = [&](const auto& function, auto& value) {
    const Reply<> reply = lib.Call(function, device, &value);
    if (!reply && reply.error().of_gpu()) sample.failures.push_back(reply.error());
    return reply.has_value();
  };
  if (unsigned power = 0; read(lib.power_usage, power)) sample.use.power_milliwatts = power;
  if (abi::Utilization rates{}; read(lib.utilization, rates)) {
    sample.use.load_percent = rates.gpu;
    sample.use.memory_load_percent = rates.memory;
  }
  // The older call counts the driver's own memory as used.
  if (abi::MemoryV2 memory{.version = abi::kMemoryV2}; read(lib.device_memory_v2, memory)) {
    sample.use.memory_used_mib = static_cast<unsigned>(memory.used >> 20U);
    sample.use.memory_free_mib = static_cast<unsigned>(memory.free >> 20U);
    sample.use.memory_reserved_mib = static_cast<unsigned>(memory.reserved >> 20U);
    sample.use.memory_total_mib = static_cast<unsigned>(memory.total >> 20U);
  }
  if (std::uint64_t reasons = 0; read(lib.clock_reasons, reasons)) sample.clock_reasons = reasons;
}

std::optional<bool> ReadLicense(const Library& lib, abi::Device device) {
  const auto all = Optional<abi::LicensedFeatures>(lib, lib.licensed_features, device);
  if (!all || all->supported == 0 || all->count == 0) return std::nullopt;
  return std::ranges::any_of(all->features | std::views::take(all->count),
                             [](const abi::LicensedFeature& each) { return each.licensed != 0; });
}

// DCGM reads these fields too. nvmlDeviceGetViolationStatus is deprecated.
void AddViolations(const Library& lib, abi::Device device, UseSample& use) {
  constexpr std::array kViolations = {
      std::pair(abi::kFieldPowerViolation, &UseSample::power_violation_ns),
      std::pair(abi::kFieldThermalViolation, &UseSample::thermal_violation_ns),
      std::pair(abi::kFieldSyncBoostViolation, &UseSample::sync_boost_violation_ns),
      std::pair(abi::kFieldBoardLimitViolation, &UseSample::board_limit_violation_ns),
      std::pair(abi::kFieldLowLoadViolation, &UseSample::low_load_violation_ns),
      std::pair(abi::kFieldReliabilityViolation, &UseSample::reliability_violation_ns)};
  std::array<abi::FieldValue, kViolations.size()> fields{};
  for (std::size_t i = 0; i < fields.size(); ++i) fields[i].field_id = kViolations[i].first;
  if (!lib.Call(lib.field_values, device, static_cast<int>(fields.size()), fields.data())) return;
  for (std::size_t i = 0; i < fields.size(); ++i) {
    if (fields[i].nvml_return == kSuccess) use.*kViolations[i].second = abi::NumberOf(fields[i]);
  }
}

void AddLimits(const Library& lib, abi::Device device, UseSample& use) {
  use.max_sm_clock_mhz = Optional<unsigned>(lib, lib.max_clock, device, abi::kSmClock);
  use.max_memory_clock_mhz = Optional<unsigned>(lib, lib.max_clock, device, abi::kMemoryClock);
  use.power_limit_milliwatts = Optional<unsigned>(lib, lib.power_limit, device);
  unsigned lowest = 0;
  use.max_power_limit_milliwatts = Optional<unsigned>(lib, lib.power_limit_range, device, &lowest);
}

void AddUseDetails(const Library& lib, abi::Device device, UseSample& use) {
  AddViolations(lib, device, use);
  AddLimits(lib, device, use);
  use.fan_percent = Optional<unsigned>(lib, lib.fan_speed, device);
  use.sm_clock_mhz = Optional<unsigned>(lib, lib.clock, device, abi::kSmClock);
  use.memory_clock_mhz = Optional<unsigned>(lib, lib.clock, device, abi::kMemoryClock);
  use.energy_millijoules = Optional<std::uint64_t>(lib, lib.total_energy, device);
  unsigned load = 0;
  unsigned period = 0;
  if (lib.Call(lib.encoder_utilization, device, &load, &period)) use.encoder_load_percent = load;
  if (lib.Call(lib.decoder_utilization, device, &load, &period)) use.decoder_load_percent = load;
  // Driver 545 names a wrong type for this value. DCGM also drops what cannot be a temperature.
  constexpr unsigned kHottest = 200;
  abi::FieldValue field{};
  field.field_id = abi::kFieldMemoryTemperature;
  if (lib.Call(lib.field_values, device, 1, &field) && field.nvml_return == kSuccess &&
      field.value.u <= kHottest) {
    use.memory_temperature = field.value.u;
  }
}

constexpr Duration kLinkCountSlice = std::chrono::milliseconds(100);
constexpr unsigned kMaxLinks = 36;

LinkEnd EndOf(int type) {
  switch (type) {
    case abi::kLinkToGpu:
      return LinkEnd::kGpu;
    case abi::kLinkToNpu:
      return LinkEnd::kNpu;
    case abi::kLinkToSwitch:
      return LinkEnd::kSwitch;
    default:
      return LinkEnd::kUnknown;
  }
}

}  // namespace

void DlLoader::set_driver_root(std::filesystem::path driver_root) {
  const MutexLock lock(mutex_);
  driver_root_ = std::move(driver_root);
}

Result<std::shared_ptr<Driver>> DlLoader::Open() {
  std::filesystem::path root;
  {
    const MutexLock lock(mutex_);
    root = driver_root_;
  }
  const std::filesystem::path file = FindLibrary(root);
  auto library = Library::Load(file);
  if (!library) {
    if (file.is_absolute()) return std::move(library).error();
    return library.error().WithContext(fmt::format(
        "no NVIDIA driver library found below {}, by its ld.so.cache, its ld.so.conf or in "
        "the usual directories; --driver-root-ctr-path must be the driver's root directory",
        root.string()));
  }
  auto driver = DlDriver::Start(*library);
  if (!driver) {
    return Error(Code::kUnavailable,
                 fmt::format("{}: {}", file.string(), driver.error().Message()));
  }
  (*driver)->reads_mig_setups_ = reads_mig_setups_;
  (*driver)->reads_use_details_ = reads_use_details_;
  return std::shared_ptr<Driver>(*std::move(driver));
}

Reply<std::shared_ptr<DlDriver>> DlDriver::Start(std::shared_ptr<const Library> library) {
  // A node without GPUs is not an error: all may be passed through to virtual machines.
  auto started = library->Call(library->init_with_flags, abi::kInitNoGpus);
  if (!started && started.error().status == kFunctionNotFound) {
    started = library->Call(library->init);
  }
  NDP_TRY(started);
  return std::shared_ptr<DlDriver>(new DlDriver(std::move(library)));
}

DlDriver::~DlDriver() { (void)library_->Call(library_->shutdown); }

Reply<DriverInfo> DlDriver::Info() {
  DriverInfo info;
  info.nvml_version = lib().CallForText(lib().system_nvml_version).value_or("");
  info.cuda_version = Optional<int>(lib(), lib().system_cuda_version).value_or(0);
  // Last, so that it fails if the driver has gone during the other calls.
  const auto version = lib().CallForText(lib().system_driver_version);
  // Some releases of JetPack do not tell it.
  if (!version && version.error().status != kNotSupported) return std::unexpected(version.error());
  info.driver_version = version.value_or("");
  return info;
}

Reply<unsigned> DlDriver::DeviceCount() {
  unsigned count = 0;
  NDP_TRY(lib().Call(lib().device_count, &count));
  return count;
}

Reply<abi::Device> DlDriver::Find(const std::string& pci_bus_id) const {
  abi::Device device = nullptr;
  if (pci_bus_id.starts_with('#')) {
    const auto index = static_cast<unsigned>(ParseUnsigned(pci_bus_id.substr(1)).value_or(~0U));
    NDP_TRY(lib().Call(lib().device_by_index, index, &device));
  } else {
    NDP_TRY(lib().Call(lib().device_by_pci, pci_bus_id.c_str(), &device));
  }
  return device;
}

Reply<Gpu> DlDriver::ReadGpu(unsigned index) {
  abi::Device device = nullptr;
  NDP_TRY(lib().Call(lib().device_by_index, index, &device));
  Gpu gpu{.index = index};
  NDP_TRY(gpu.uuid, lib().CallForText(lib().device_uuid, device));
  abi::PciInfo pci{};
  if (auto got = lib().Call(lib().device_pci, device, &pci); got) {
    pci.bus_id[sizeof pci.bus_id - 1] = '\0';
    gpu.pci_bus_id = NormalizePciBusId(pci.bus_id).value_or("");
    gpu.pci_id = pci.pci_device_id;
    gpu.pci_subsystem_id = pci.pci_subsystem_id;
  } else if (got.error().needs_reset()) {
    return std::unexpected(got.error());
  }
  if (gpu.pci_bus_id.empty()) gpu.pci_bus_id = fmt::format("#{}", index);
  if (const auto name = lib().CallForText(lib().device_name, device)) gpu.name = *name;
  gpu.minor = Optional<unsigned>(lib(), lib().device_minor, device);
  if (auto memory = Optional<abi::Memory>(lib(), lib().device_memory, device)) {
    gpu.memory_bytes = memory->total;
  }
  int major = 0;
  int minor = 0;
  if (lib().Call(lib().device_compute_capability, device, &major, &minor)) {
    gpu.compute_capability = {major, minor};
  }
  gpu.brand = Optional<unsigned>(lib(), lib().device_brand, device);
  gpu.architecture = Optional<unsigned>(lib(), lib().device_architecture, device);
  gpu.cores = Optional<unsigned>(lib(), lib().device_cores, device);
  if (const auto on = Optional<unsigned>(lib(), lib().device_persistence, device)) {
    gpu.persistence = *on != 0;
  }
  abi::AddressingMode mode{.version = abi::kAddressingModeV1, .value = 0};
  if (const auto got = lib().Call(lib().device_addressing_mode, device, &mode); got) {
    gpu.addressing_mode = static_cast<int>(mode.value);
  } else if (got.error().of_gpu()) {
    gpu.addressing_failure = got.error();
  }
  gpu.fabric = ReadFabric(device);
  ReadMig(device, gpu);
  // If the driver or the GPU has gone meanwhile, the fields above would look unsupported.
  NDP_TRY(lib().CallForText(lib().device_uuid, device));
  return gpu;
}

Reply<Driver::Identity> DlDriver::Identify(const std::string& pci_bus_id) {
  NDP_TRY(const abi::Device device, Find(pci_bus_id));
  Identity identity;
  NDP_TRY(identity.uuid, lib().CallForText(lib().device_uuid, device));
  NDP_TRY(lib().Call(lib().device_index, device, &identity.index));
  return identity;
}

std::optional<Fabric> DlDriver::ReadFabric(abi::Device device, unsigned* health) const {
  abi::FabricInfoV2 v2{};
  v2.version = abi::kFabricInfoV2;
  Fabric fabric;
  const auto take = [&fabric](const auto& info) {
    fabric.state = static_cast<FabricState>(info.state);
    fabric.status = static_cast<int>(info.status);
    std::copy(std::begin(info.cluster_uuid), std::end(info.cluster_uuid),
              fabric.cluster_uuid.begin());
    fabric.clique = info.clique;
  };
  if (lib().Call(lib().fabric_info_v, device, &v2)) {
    take(v2);
    if (health != nullptr) *health = v2.health_mask;
    return fabric;
  }
  abi::FabricInfo v1{};
  if (!lib().Call(lib().fabric_info, device, &v1)) return std::nullopt;
  take(v1);
  return fabric;
}

Reply<std::uint64_t> DlDriver::UsedMemory(const std::string& pci_bus_id) {
  NDP_TRY(const abi::Device device, Find(pci_bus_id));
  abi::Memory memory{};
  NDP_TRY(lib().Call(lib().device_memory, device, &memory));
  return memory.used;
}

Reply<int> DlDriver::RecoveryAction(abi::Device device) const {
  abi::FieldValue field{};
  field.field_id = abi::kFieldRecoveryAction;
  NDP_TRY(lib().Call(lib().field_values, device, 1, &field));
  if (field.nvml_return != kSuccess) {
    return std::unexpected(
        Failure{field.nvml_return, "nvmlDeviceGetFieldValues", "field 230 (recovery action)"});
  }
  return static_cast<int>(abi::NumberOf(field));
}

Reply<int> DlDriver::RecoveryAction(const std::string& pci_bus_id) {
  NDP_TRY(const abi::Device device, Find(pci_bus_id));
  return RecoveryAction(device);
}

Reply<> DlDriver::SetComputeMode(const std::string& pci_bus_id, ComputeMode mode) {
  NDP_TRY(const abi::Device device, Find(pci_bus_id));
  return lib().Call(lib().set_compute_mode, device, static_cast<int>(mode));
}

Reply<HealthSample> DlDriver::Sample(const std::string& pci_bus_id) {
  NDP_TRY(const abi::Device device, Find(pci_bus_id));
  HealthSample sample;
  // Values that are not supported stay empty. Other failures are kept.
  const auto keep = [&sample](const auto& reply) {
    if (!reply && !reply.error().unsupported()) sample.failures.push_back(reply.error());
    return reply.has_value();
  };
  const auto read = [&](auto& target, const auto& function, auto... args) {
    typename std::remove_reference_t<decltype(target)>::value_type value{};
    if (keep(lib().Call(function, device, args..., &value))) target = value;
  };
  if (auto action = RecoveryAction(device); keep(action)) sample.recovery_action = *action;
  unsigned corrected = 0;
  unsigned uncorrected = 0;
  unsigned pending = 0;
  unsigned failure = 0;
  if (keep(lib().Call(lib().remapped_rows, device, &corrected, &uncorrected, &pending, &failure))) {
    sample.remapped_rows = HealthSample::RemappedRows{.correctable = corrected,
                                                      .uncorrectable = uncorrected,
                                                      .pending = pending != 0,
                                                      .failure = failure != 0};
  }
  int retired = 0;
  if (keep(lib().Call(lib().retired_pages_pending, device, &retired))) {
    sample.retired_pages_pending = retired != 0;
  }
  read(sample.volatile_uncorrected_ecc, lib().total_ecc_errors, abi::kUncorrectedErrors,
       abi::kVolatileEcc);
  read(sample.temperature, lib().temperature, abi::kGpuSensor);
  read(sample.temperature_shutdown, lib().temperature_threshold, abi::kShutdownThreshold);
  read(sample.compute_mode, lib().device_compute_mode);
  sample.fabric = ReadFabric(device, &sample.fabric_health);
  ReadUse(lib(), device, sample);
  if (*reads_use_details_) AddUseDetails(lib(), device, sample.use);
  sample.pcie_replays = Optional<unsigned>(lib(), lib().pcie_replay_counter, device);
  if (const auto memory =
          Optional<abi::UnrepairableMemory>(lib(), lib().unrepairable_memory, device)) {
    sample.unrepairable_memory = memory->flag != 0;
  }
  sample.vgpu = Optional<int>(lib(), lib().virtualization_mode, device) == abi::kVgpuGuest;
  if (sample.vgpu) sample.vgpu_licensed = ReadLicense(lib(), device);
  return sample;
}

std::optional<bool> DlDriver::SramThresholdExceeded(const std::string& pci_bus_id) {
  const auto device = Find(pci_bus_id);
  abi::SramErrors errors{.version = abi::kSramErrorsV1};
  if (!device || !lib().Call(lib().sram_errors, *device, &errors)) return std::nullopt;
  return errors.threshold_exceeded != 0;
}

std::optional<bool> DlDriver::DisplayActive(const std::string& pci_bus_id) {
  const auto device = Find(pci_bus_id);
  int active = 0;
  if (!device || !lib().Call(lib().display_active, *device, &active)) return std::nullopt;
  return active != 0;
}

GpuCounters DlDriver::Counters(const std::string& pci_bus_id) {
  const auto device = Find(pci_bus_id);
  if (!device) return {};
  return {.volatile_corrected_ecc = Optional<std::uint64_t>(
              lib(), lib().total_ecc_errors, *device, abi::kCorrectedErrors, abi::kVolatileEcc),
          .pcie_replays = Optional<unsigned>(lib(), lib().pcie_replay_counter, *device),
          .total_energy_mj = Optional<std::uint64_t>(lib(), lib().total_energy, *device)};
}

Reply<int> DlDriver::CommonAncestor(const std::string& a, const std::string& b) {
  NDP_TRY(const abi::Device first, Find(a));
  NDP_TRY(const abi::Device second, Find(b));
  int level = 0;
  NDP_TRY(lib().Call(lib().common_ancestor, first, second, &level));
  return level;
}

NvLinkCount DlDriver::CountLinks(const std::string& pci_bus_id, NvLinkCount so_far) {
  const auto device = Find(pci_bus_id);
  if (!device) return {};
  const SystemClock clock;
  const MonoTime end = clock.Now() + kLinkCountSlice;
  do {
    int active = 0;
    const auto got = lib().Call(lib().nvlink_state, *device, so_far.next, &active);
    const bool past_last = !got && got.error().status == kInvalidArgument;
    if (!got && !past_last && !got.error().unsupported()) return {};
    if (got) ++(active != 0 ? so_far.up : so_far.down);
    so_far.complete = past_last || ++so_far.next == kMaxLinks;
  } while (!so_far.complete && clock.Now() < end);
  return so_far;
}

Reply<std::vector<NvLink>> DlDriver::ActiveLinks(const std::string& pci_bus_id) {
  NDP_TRY(const abi::Device device, Find(pci_bus_id));
  std::vector<NvLink> links;
  for (unsigned link = 0; link < kMaxLinks; ++link) {
    int active = 0;
    if (auto got = lib().Call(lib().nvlink_state, device, link, &active); !got) {
      if (got.error().lost() || got.error().driver_gone()) return std::unexpected(got.error());
      // It means past the last link. Any link before that may be one that the model lacks.
      if (got.error().status == kInvalidArgument) break;
      continue;
    }
    if (active == 0) continue;
    NvLink out{.link = link};
    int type = abi::kLinkToUnknown;
    if (lib().Call(lib().nvlink_remote_type, device, link, &type)) out.end = EndOf(type);
    abi::PciInfo pci{};
    if (lib().Call(lib().nvlink_remote_pci, device, link, &pci)) {
      pci.bus_id[sizeof pci.bus_id - 1] = '\0';
      out.remote_pci_bus_id = NormalizePciBusId(pci.bus_id).value_or("");
    }
    links.push_back(std::move(out));
  }
  return links;
}

}  // namespace ndp::nvml
