#include "status/dcgm_metrics.h"

#include <fmt/format.h>
#include <sys/utsname.h>

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <optional>
#include <string_view>
#include <utility>
#include <vector>

#include "base/metrics.h"
#include "base/text.h"
#include "health/xid.h"
#include "status/gpu_words.h"

namespace ndp::status {
namespace {

using Sample = nvml::HealthSample;
using Use = nvml::UseSample;
using Mean = nvml::MeanUse;
using Rows = Sample::RemappedRows;
using Value = std::optional<double>;

template <auto Field>
Value OfSample(const Sample& sample) {
  return sample.*Field;
}
template <auto Field>
Value OfUse(const Sample& sample) {
  return sample.use.*Field;
}
template <auto Field>
Value OfRows(const Sample& sample) {
  return sample.remapped_rows ? Value((*sample.remapped_rows).*Field) : std::nullopt;
}
template <auto Field, int Divisor>
Value Divided(const Sample& sample) {
  const Value value = sample.use.*Field;
  return value ? Value(*value / Divisor) : std::nullopt;
}
template <auto Field, int Factor>
Value Times(const Sample& sample) {
  const Value value = sample.use.*Field;
  return value ? Value(*value * Factor) : std::nullopt;
}
// As in DCGM, it is 0 for a GPU that is not virtual.
Value Licensed(const Sample& sample) {
  return sample.vgpu ? Value(sample.vgpu_licensed) : Value(0);
}

constexpr int kMega = 1000 * 1000;
constexpr int kGiga = 1000 * kMega;
constexpr int kMebi = 1024 * 1024;

template <auto Field>
Value RatioOfMean(const Sample& sample) {
  return (sample.use.mean.*Field).transform([](double percent) { return percent / 100; });
}
template <auto Field>
Value BytesOfMean(const Sample& sample) {
  return (sample.use.mean.*Field).transform([](double mib) { return std::round(mib * kMebi); });
}
Value EngineActivity(const Sample& sample) {
  const Value mean = RatioOfMean<&Mean::load_percent>(sample);
  return mean ? mean : Divided<&Use::load_percent, 100>(sample);
}

enum class Kind { kGauge, kCounter };

struct Field {
  std::string_view name, help;
  Value (*read)(const Sample&);
  Kind kind = Kind::kGauge;
};

constexpr Field kFields[] = {
    {"SM_CLOCK", "Clock of the multiprocessors in MHz.", OfUse<&Use::sm_clock_mhz>},
    {"MEM_CLOCK", "Clock of the memory in MHz.", OfUse<&Use::memory_clock_mhz>},
    {"GPU_TEMP", "Temperature in degrees Celsius.", OfSample<&Sample::temperature>},
    {"MEMORY_TEMP", "Temperature of the memory in degrees Celsius.",
     OfUse<&Use::memory_temperature>},
    {"POWER_USAGE", "Power in watts.", Divided<&Use::power_milliwatts, 1000>},
    {"POWER_MGMT_LIMIT", "The power limit in watts.", Divided<&Use::power_limit_milliwatts, 1000>},
    {"POWER_MGMT_LIMIT_MAX", "The highest power limit that can be set, in watts.",
     Divided<&Use::max_power_limit_milliwatts, 1000>},
    {"MAX_SM_CLOCK", "Highest clock of the multiprocessors in MHz.", OfUse<&Use::max_sm_clock_mhz>},
    {"MAX_MEM_CLOCK", "Highest clock of the memory in MHz.", OfUse<&Use::max_memory_clock_mhz>},
    {"FAN_SPEED", "Intended speed of the fan in percent.", OfUse<&Use::fan_percent>},
    {"CLOCK_THROTTLE_REASONS", "Why the clocks are low, as NVML's bits.",
     OfSample<&Sample::clock_reasons>},
    {"POWER_VIOLATION", "Nanoseconds in which the power limit kept the clocks low.",
     OfUse<&Use::power_violation_ns>, Kind::kCounter},
    {"THERMAL_VIOLATION", "Nanoseconds in which heat kept the clocks low.",
     OfUse<&Use::thermal_violation_ns>, Kind::kCounter},
    {"SYNC_BOOST_VIOLATION", "Nanoseconds in which sync boost kept the clocks low.",
     OfUse<&Use::sync_boost_violation_ns>, Kind::kCounter},
    {"BOARD_LIMIT_VIOLATION", "Nanoseconds in which the board's limit kept the clocks low.",
     OfUse<&Use::board_limit_violation_ns>, Kind::kCounter},
    {"LOW_UTIL_VIOLATION", "Nanoseconds in which low load kept the clocks low.",
     OfUse<&Use::low_load_violation_ns>, Kind::kCounter},
    {"RELIABILITY_VIOLATION", "Nanoseconds in which the reliability limit kept the clocks low.",
     OfUse<&Use::reliability_violation_ns>, Kind::kCounter},
    {"TOTAL_ENERGY_CONSUMPTION", "Millijoules since the driver was loaded.",
     OfUse<&Use::energy_millijoules>, Kind::kCounter},
    {"PCIE_REPLAY_COUNTER", "PCIe replays.", OfSample<&Sample::pcie_replays>, Kind::kCounter},
    {"GPU_UTIL", "Load in percent.", OfUse<&Use::load_percent>},
    {"MEM_COPY_UTIL", "Load of the memory in percent.", OfUse<&Use::memory_load_percent>},
    {"ENC_UTIL", "Load of the encoders in percent.", OfUse<&Use::encoder_load_percent>},
    {"DEC_UTIL", "Load of the decoders in percent.", OfUse<&Use::decoder_load_percent>},
    {"FB_TOTAL", "All memory in MiB.", OfUse<&Use::memory_total_mib>},
    {"FB_USED", "Used memory in MiB.", OfUse<&Use::memory_used_mib>},
    {"FB_FREE", "Free memory in MiB.", OfUse<&Use::memory_free_mib>},
    {"FB_RESERVED", "The driver's own memory in MiB.", OfUse<&Use::memory_reserved_mib>},
    {"ECC_DBE_VOL_TOTAL", "Uncorrected ECC errors since the GPU was initialised.",
     OfSample<&Sample::volatile_uncorrected_ecc>, Kind::kCounter},
    {"CORRECTABLE_REMAPPED_ROWS", "Rows remapped after correctable errors.",
     OfRows<&Rows::correctable>, Kind::kCounter},
    {"UNCORRECTABLE_REMAPPED_ROWS", "Rows remapped after uncorrectable errors.",
     OfRows<&Rows::uncorrectable>, Kind::kCounter},
    {"ROW_REMAP_FAILURE", "1 if a row could not be remapped.", OfRows<&Rows::failure>},
    {"VGPU_LICENSE_STATUS", "1 if the GPU is virtual and has a licence.", Licensed},

    // The names and units of dcgm-exporter 4.9.
    {"SM_CLOCK_HERTZ", "Clock of the multiprocessors in Hz.", Times<&Use::sm_clock_mhz, kMega>},
    {"MEMORY_CLOCK_HERTZ", "Clock of the memory in Hz.", Times<&Use::memory_clock_mhz, kMega>},
    {"GPU_TEMP_CELSIUS", "Temperature in degrees Celsius.", OfSample<&Sample::temperature>},
    {"MEMORY_TEMP_CELSIUS", "Temperature of the memory in degrees Celsius.",
     OfUse<&Use::memory_temperature>},
    {"BOARD_POWER_WATTS", "Power in watts.", Divided<&Use::power_milliwatts, 1000>},
    {"BOARD_POWER_LIMIT_REQUESTED_WATTS", "The power limit in watts.",
     Divided<&Use::power_limit_milliwatts, 1000>},
    {"BOARD_POWER_LIMIT_MAX_WATTS", "The highest power limit that can be set, in watts.",
     Divided<&Use::max_power_limit_milliwatts, 1000>},
    {"SM_MAX_CLOCK_HERTZ", "Highest clock of the multiprocessors in Hz.",
     Times<&Use::max_sm_clock_mhz, kMega>},
    {"MEMORY_MAX_CLOCK_HERTZ", "Highest clock of the memory in Hz.",
     Times<&Use::max_memory_clock_mhz, kMega>},
    {"FAN_SPEED_RATIO", "Intended speed of the fan; 1 is full speed.",
     Divided<&Use::fan_percent, 100>},
    {"CLOCKS_EVENT_REASONS", "Why the clocks are low, as NVML's bits.",
     OfSample<&Sample::clock_reasons>},
    {"GPU_POWER_THROTTLE_SECONDS_TOTAL", "Seconds in which the power limit kept the clocks low.",
     Divided<&Use::power_violation_ns, kGiga>, Kind::kCounter},
    {"GPU_THERMAL_THROTTLE_SECONDS_TOTAL", "Seconds in which heat kept the clocks low.",
     Divided<&Use::thermal_violation_ns, kGiga>, Kind::kCounter},
    {"GPU_SYNC_BOOST_THROTTLE_SECONDS_TOTAL", "Seconds in which sync boost kept the clocks low.",
     Divided<&Use::sync_boost_violation_ns, kGiga>, Kind::kCounter},
    {"GPU_LIMIT_THROTTLE_SECONDS_TOTAL", "Seconds in which the board's limit kept the clocks low.",
     Divided<&Use::board_limit_violation_ns, kGiga>, Kind::kCounter},
    {"GPU_LOW_UTIL_THROTTLE_SECONDS_TOTAL", "Seconds in which low load kept the clocks low.",
     Divided<&Use::low_load_violation_ns, kGiga>, Kind::kCounter},
    {"GPU_RELIABILITY_THROTTLE_SECONDS_TOTAL",
     "Seconds in which the reliability limit kept the clocks low.",
     Divided<&Use::reliability_violation_ns, kGiga>, Kind::kCounter},
    {"GPU_ENERGY_JOULES_TOTAL", "Joules since the driver was loaded.",
     Divided<&Use::energy_millijoules, 1000>, Kind::kCounter},
    {"PCIE_REPLAY_TOTAL", "PCIe replays.", OfSample<&Sample::pcie_replays>, Kind::kCounter},
    {"GPU_UTIL_RATIO", "Utilization from 0 to 1.", Divided<&Use::load_percent, 100>},
    {"MEMORY_UTIL_RATIO", "Utilization of the memory from 0 to 1.",
     Divided<&Use::memory_load_percent, 100>},
    {"ENC_UTIL_RATIO", "Utilization of the encoders from 0 to 1.",
     Divided<&Use::encoder_load_percent, 100>},
    {"DEC_UTIL_RATIO", "Utilization of the decoders from 0 to 1.",
     Divided<&Use::decoder_load_percent, 100>},
    {"FB_CAPACITY_BYTES", "All memory in bytes.", Times<&Use::memory_total_mib, kMebi>},
    {"FB_USED_BYTES", "Used memory in bytes.", Times<&Use::memory_used_mib, kMebi>},
    {"FB_FREE_BYTES", "Free memory in bytes.", Times<&Use::memory_free_mib, kMebi>},
    {"FB_RESERVED_BYTES", "The driver's own memory in bytes.",
     Times<&Use::memory_reserved_mib, kMebi>},
    {"ROW_REMAP_CORRECTABLE_TOTAL", "Rows remapped after correctable errors.",
     OfRows<&Rows::correctable>, Kind::kCounter},
    {"ROW_REMAP_UNCORRECTABLE_TOTAL", "Rows remapped after uncorrectable errors.",
     OfRows<&Rows::uncorrectable>, Kind::kCounter},
    {"ROW_REMAP_FAILED", "1 if a row could not be remapped.", OfRows<&Rows::failure>},
};

// dcgm-exporter 4.9 has renamed these, and kept their units.
struct ProfilingField {
  std::string_view name, new_name, help;
  Value (*read)(const Sample&);
};

constexpr ProfilingField kProfilingFields[] = {
    {"GR_ENGINE_ACTIVE", "GR_ENGINE_UTIL_RATIO",
     "Share of the time in which the GPU ran a kernel. Without GPM, an approximation.",
     EngineActivity},
    {"SM_ACTIVE", "SM_UTIL_RATIO", "Share of the multiprocessors that were busy.",
     RatioOfMean<&Mean::sm_percent>},
    {"SM_OCCUPANCY", "SM_OCCUPANCY_RATIO", "Active warps, as a share of the most that fit.",
     RatioOfMean<&Mean::occupancy_percent>},
    {"PIPE_TENSOR_ACTIVE", "TENSOR_UTIL_RATIO",
     "Share of the time in which the tensor cores worked.", RatioOfMean<&Mean::tensor_percent>},
    {"DRAM_ACTIVE", "DRAM_UTIL_RATIO", "Share of the memory's bandwidth that was used.",
     RatioOfMean<&Mean::memory_percent>},
    {"PIPE_FP64_ACTIVE", "FP64_UTIL_RATIO", "Share of the time in which the FP64 units worked.",
     RatioOfMean<&Mean::fp64_percent>},
    {"PIPE_FP32_ACTIVE", "FP32_UTIL_RATIO", "Share of the time in which the FP32 units worked.",
     RatioOfMean<&Mean::fp32_percent>},
    {"PIPE_FP16_ACTIVE", "FP16_UTIL_RATIO", "Share of the time in which the FP16 units worked.",
     RatioOfMean<&Mean::fp16_percent>},
    {"PCIE_TX_BYTES", "PCIE_TX_BYTES_PER_SECOND", "Bytes per second sent over PCIe.",
     BytesOfMean<&Mean::pcie_sent_mib>},
    {"PCIE_RX_BYTES", "PCIE_RX_BYTES_PER_SECOND", "Bytes per second received over PCIe.",
     BytesOfMean<&Mean::pcie_received_mib>},
    {"NVLINK_TX_BYTES", "NVLINK_TX_BYTES_PER_SECOND", "Bytes per second sent over NVLink.",
     BytesOfMean<&Mean::nvlink_sent_mib>},
    {"NVLINK_RX_BYTES", "NVLINK_RX_BYTES_PER_SECOND", "Bytes per second received over NVLink.",
     BytesOfMean<&Mean::nvlink_received_mib>},
};

// A GPU, or a GPU instance.
struct Entity {
  std::optional<Sample> sample;
  std::uint64_t xid = 0;
};
using Entities = std::map<metrics::Labels, Entity>;
using Samples = std::vector<std::pair<metrics::Labels, double>>;

// A GPU instance has its own memory, an unknown load, and the other values of its GPU.
Sample SampleOfMig(const health::GpuUse& gpu, const std::string& uuid) {
  Sample sample = gpu.sample;
  Use& use = sample.use;
  use.load_percent = use.memory_load_percent = std::nullopt;
  use.encoder_load_percent = use.decoder_load_percent = std::nullopt;
  use.mean = {};
  const auto own = [&](unsigned nvml::MigMemory::* field) {
    return gpu.parts.mig.contains(uuid) ? std::optional(gpu.parts.mig.at(uuid).*field)
                                        : std::nullopt;
  };
  use.memory_total_mib = own(&nvml::MigMemory::total_mib);
  use.memory_reserved_mib = own(&nvml::MigMemory::reserved_mib);
  use.memory_used_mib = own(&nvml::MigMemory::used_mib);
  use.memory_free_mib = own(&nvml::MigMemory::free_mib);
  return sample;
}

// As NVML writes it: "00000000:9B:00.0".
std::string LongPciBusId(std::string_view id) { return fmt::format("{:0>16}", ToUpper(id)); }

// A sample for each of several pods would count their GPU several times.
metrics::Labels WithPod(metrics::Labels labels, const std::vector<std::string>& pods,
                        const std::string& uuid,
                        const std::map<std::string, std::string>& containers) {
  const std::size_t slash = pods.size() == 1 ? pods.front().find('/') : std::string::npos;
  if (slash == std::string::npos) return labels;
  labels["namespace"] = pods.front().substr(0, slash);
  labels["pod"] = pods.front().substr(slash + 1);
  if (containers.contains(uuid)) labels["container"] = containers.at(uuid);
  return labels;
}

// After a restart, only the conditions know of earlier XIDs.
std::uint64_t LastXid(const report::NodeReport& node, const health::LastXids& seen,
                      const Target& entity) {
  if (seen.contains(entity.gpu_instance)) return seen.at(entity.gpu_instance);
  if (seen.contains(std::nullopt)) return seen.at(std::nullopt);
  std::uint64_t xid = 0;
  for (const Condition& each : node.conditions) {
    if (each.target.Overlaps(entity)) xid = each.reason.xid().value_or(xid);
  }
  return xid;
}

void AddField(std::string_view prefix, const Field& field, const Entities& entities,
              metrics::Registry& metrics) {
  const std::string name = fmt::format("{}{}", prefix, field.name);
  Samples samples;
  for (const auto& [labels, entity] : entities) {
    if (!entity.sample) continue;
    if (const Value value = field.read(*entity.sample)) samples.emplace_back(labels, *value);
  }
  if (field.kind != Kind::kCounter) return metrics.ReplaceGauges(name, field.help, samples);
  metrics.ReplaceCounters(name, field.help, samples);
}

// Also for a GPU that no longer answers: that is when alerts need it.
void AddXids(const Entities& entities, metrics::Registry& metrics) {
  Samples samples;
  for (const auto& [labels, entity] : entities) {
    const std::string_view meaning = entity.xid == 0 ? "No Error" : health::XidMeaning(entity.xid);
    metrics::Labels& all = samples.emplace_back(labels, static_cast<double>(entity.xid)).first;
    all["err_code"] = std::to_string(entity.xid);
    all["err_msg"] = meaning.empty() ? "Unknown Error" : meaning;
  }
  for (const char* name : {"DCGM_FI_DEV_XID_ERRORS", "DCGM_FI_DEV_XID_ERROR"}) {
    metrics.ReplaceGauges(name, "The number of the last XID; 0 if none.", samples);
  }
}

}  // namespace

std::string DcgmMetricsText(const report::NodeReport& node, const health::Machine& machine,
                            const std::string& node_name,
                            const std::map<std::string, std::string>& containers) {
  utsname system{};
  const std::string host = node_name.empty() && uname(&system) == 0 ? system.nodename : node_name;
  Entities entities;
  for (const report::GpuReport& gpu : node.gpus) {
    if (!gpu.excluded.empty()) continue;
    const auto use = machine.UseOf(gpu.uuid);
    const health::LastXids xids = machine.LastXidsOf(gpu.uuid);
    // dcgm-exporter has renamed the labels for host and driver, and dashboards use either name.
    metrics::Labels labels = {{"gpu", std::to_string(gpu.index)},
                              {"UUID", gpu.uuid},
                              {"pci_bus_id", LongPciBusId(gpu.pci_bus_id)},
                              {"device", fmt::format("nvidia{}", gpu.index)},
                              {"modelName", gpu.name},
                              {"Hostname", host},
                              {"hostname", host},
                              {"DCGM_FI_DRIVER_VERSION", node.driver.version},
                              {"DCGM_FI_SYSTEM_DRIVER_VERSION", node.driver.version}};
    if (gpu.mig_devices.empty()) {
      entities[WithPod(labels, gpu.pods, gpu.uuid, containers)] = {
          .sample = use ? std::optional(use->sample) : std::nullopt,
          .xid = LastXid(node, xids, {.gpu = gpu.uuid})};
    }
    for (const report::MigReport& mig : gpu.mig_devices) {
      const bool alone = std::ranges::count(gpu.mig_devices, mig.gpu_instance,
                                            &report::MigReport::gpu_instance) == 1;
      labels["GPU_I_PROFILE"] = InstanceProfile(mig);
      labels["GPU_I_ID"] = std::to_string(mig.gpu_instance.value_or(0));
      entities[alone ? WithPod(labels, mig.pods, mig.uuid, containers) : labels] = {
          .sample = use ? std::optional(SampleOfMig(*use, mig.uuid)) : std::nullopt,
          .xid = LastXid(node, xids, {.gpu = gpu.uuid, .gpu_instance = mig.gpu_instance})};
    }
  }
  metrics::Registry metrics;
  for (const Field& field : kFields) AddField("DCGM_FI_DEV_", field, entities, metrics);
  for (const ProfilingField& field : kProfilingFields) {
    for (const std::string_view name : {field.name, field.new_name}) {
      AddField("DCGM_FI_PROF_", {name, field.help, field.read}, entities, metrics);
    }
  }
  AddXids(entities, metrics);
  return metrics.Text();
}

}  // namespace ndp::status
