// The sub-commands that make, change and show a machine.
#include <fmt/ranges.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <ranges>

#include "base/duration.h"
#include "base/text.h"
#include "doc/json.h"
#include "doc/yaml.h"
#include "os/file.h"
#include "sim_cmd/commands.h"
#include "sim_kubelet/json.h"
#include "sim_machine/controls.h"
#include "sim_machine/files.h"
#include "sim_machine/mig_layout.h"
#include "sim_machine/simulation.h"
#include "sim_state/mig.h"
#include "sim_state/uvm.h"

namespace ndp::sim {
namespace {

constexpr std::pair<std::string_view, std::uint64_t> kEvents[] = {{"sbe", 0x1},
                                                                  {"dbe", 0x2},
                                                                  {"fatal-poison", 0x2000},
                                                                  {"unavailable", 0x4000},
                                                                  {"recovery-action", 0x8000}};
constexpr std::string_view kStates[] = {"ok", "lost", "reset-required", "hung", "times-out"};

template <typename... Args>
Error Invalid(fmt::format_string<Args...> text, Args&&... args) {
  return {Code::kInvalidArgument, fmt::format(text, std::forward<Args>(args)...)};
}

Status Print(const doc::Value& value, const SimOptions& options) {
  fmt::print("{}\n", options.json ? doc::ToJson(value) : doc::ToYaml(value));
  return {};
}

// Nothing if --gpu was not given.
Result<std::optional<unsigned>> SlotOf(const Simulation& simulation, const SimOptions& options) {
  if (options.gpu.empty()) return std::optional<unsigned>();
  NDP_TRY(const unsigned slot, simulation.FindGpu(options.gpu));
  return std::optional(slot);
}

Result<bool> OnOff(std::string_view option, std::string_view text) {
  if (text == "on" || text == "off") return text == "on";
  return Invalid("{} {}: must be on or off", option, text);
}

doc::Value Describe(const Machine& machine, unsigned slot) {
  const Gpu& gpu = machine.gpus[slot];
  const auto order = std::span(machine.order, machine.gpu_count);
  const auto index = std::ranges::find(order, slot);
  doc::Value mig = doc::Value::List();
  for (std::size_t i = 0; i < gpu.mig.size(); ++i) {
    const MigDevice& device = gpu.mig[i];
    if (!device.used) continue;
    mig.Append(Object({{"index", i},
                       {"uuid", device.uuid},
                       {"profile", MigName(gpu, device)},
                       {"gi", device.gpu_instance},
                       {"ci", device.compute_instance}}));
  }
  return Object({{"gpu", slot},
                 {"minor", slot},
                 {"index", gpu.present ? index - order.begin() : -1},
                 {"uuid", gpu.uuid},
                 {"name", gpu.name},
                 {"pci", PciId(gpu.pci)},
                 {"state", gpu.present ? kStates[static_cast<unsigned>(gpu.state)] : "removed"},
                 {"migMode", gpu.mig_mode},
                 {"mig", std::move(mig)}});
}

// The slots that --order names; none if it is empty.
Result<std::vector<unsigned>> ParseOrder(const Simulation& simulation, std::string_view order) {
  std::vector<unsigned> slots;
  if (order.empty()) return slots;
  for (const std::string_view part : Split(order, ',')) {
    NDP_TRY(const unsigned slot, simulation.FindGpu(part));
    slots.push_back(slot);
  }
  const Machine& machine = simulation.machine();
  if (!std::ranges::is_permutation(slots, std::span(machine.order, machine.gpu_count))) {
    return Invalid("--order must name each of the {} GPUs once", machine.gpu_count);
  }
  return slots;
}

void SumProcesses(Machine& machine, unsigned slot) {
  Gpu& gpu = machine.gpus[slot];
  gpu.BeforeLoadChanges(WallClockUs());
  gpu.load = gpu.memory_used_mib = 0;
  for (const GpuProcess& each : machine.processes) {
    if (each.pid == 0 || each.slot != slot) continue;
    gpu.load = std::min<Gpu::Number>(gpu.load + each.load, 100);
    gpu.memory_used_mib += std::max(each.memory_mib, 0);
  }
}

void EndUvmError(const Simulation& simulation) {
  std::error_code ignored;
  std::filesystem::remove(simulation.root() / kUvmFailedPath, ignored);
}

}  // namespace

Status Up(const SimOptions& options) {
  if (options.replay) {
    NDP_TRY(const auto driver_root, UpFromRecording(options.dir, *options.replay));
    fmt::print("{}: the recorded machine is up, driver root {}\n", options.dir,
               driver_root.string());
    return {};
  }
  NDP_TRY(const Simulation simulation, Simulation::Up(options.dir, options.profile));
  if (options.pci_files && simulation.machine().driver_loaded) {
    NDP_TRY(os::WriteNamedFile(simulation.root() / "proc/modules", "nvidia 1 0 - Live 0x0\n"));
  }
  fmt::print("{}: {} is up, driver root {}\n", options.dir, options.profile.profile,
             simulation.driver_root().string());
  return {};
}

Status ShowProfiles(const SimOptions&) {
  for (const auto& [name, yaml] : BuiltInProfiles()) {
    NDP_TRY(const doc::Value profile, doc::ParseYaml(yaml));
    fmt::print("{:<18} {}\n", name, profile.TextAt("description"));
  }
  return {};
}

Status ShowStatus(const SimOptions& options) {
  NDP_TRY(const Simulation simulation, Simulation::Open(options.dir));
  const Machine& machine = simulation.machine();
  doc::Value gpus = doc::Value::List();
  for (unsigned slot = 0; slot < kMaxGpus; ++slot) {
    if (machine.gpus[slot].known) gpus.Append(Describe(machine, slot));
  }
  return Print(Object({{"profile", machine.profile},
                       {"driver", machine.driver_version},
                       {"driverPresent", machine.driver_loaded},
                       {"functionFaults", machine.rule_count},
                       {"gpus", std::move(gpus)}}),
               options);
}

Status ShowCalls(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  doc::Value calls = doc::Value::Map();
  for (std::size_t i = 0; i < kFunctions.size(); ++i) {
    const std::uint64_t count = simulation.state().clients().calls[i];
    if (count != 0) calls.Set(kFunctions[i], count);
  }
  const std::uint64_t timeouts = simulation.state().clients().timeouts;
  return Print(Object({{"calls", std::move(calls)}, {"timeouts", timeouts}}), options);
}

Status ShowSessions(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  return Print(Array(simulation.state().Sessions(),
                     [](const Client* client) {
                       return Object({{"pid", client->pid.load()},
                                      {"command", client->command},
                                      {"references", client->references.load()},
                                      {"eventSets", client->event_sets.load()}});
                     }),
               options);
}

Status SendFault(const SimOptions& options) {
  Event event{.type = kXidEvent,
              .data = options.xid.value_or(0),
              .gpu_instance = options.gi,
              .compute_instance = options.ci};
  if (!options.xid) {
    const auto found = std::ranges::find(kEvents, options.event, [](auto& e) { return e.first; });
    if (found == std::end(kEvents)) {
      return Invalid("--event {}: must be one of {}", options.event,
                     fmt::join(std::views::keys(kEvents), ", "));
    }
    event.type = found->second;
  }
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  const std::chrono::nanoseconds now = std::chrono::system_clock::now().time_since_epoch();
  NDP_TRY(SendEvents(simulation, options.gpu, event, options.count));
  if (options.print_time) fmt::print("{}\n", now.count());
  return {};
}

Status LogMessage(const SimOptions& options) {
  NDP_TRY(const Simulation simulation, Simulation::Open(options.dir));
  return WriteKernelLog(simulation, options.message);
}

Status ChangeGpu(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  if (!options.order.empty()) {
    NDP_TRY(const auto slots, ParseOrder(simulation, options.order));
    return simulation.Change([&](Machine& machine) { std::ranges::copy(slots, machine.order); });
  }
  NDP_TRY(const unsigned slot, simulation.FindGpu(options.gpu));
  return simulation.Change([&](Machine& machine) -> Status {
    Gpu& gpu = machine.gpus[slot];
    if (!options.state.empty()) {
      const auto state = std::ranges::find(kStates, options.state);
      if (state == std::end(kStates)) {
        return Invalid("--state {}: must be one of {}", options.state, fmt::join(kStates, ", "));
      }
      gpu.state = static_cast<GpuState>(state - kStates);
      return {};
    }
    if (gpu.present == options.add) {
      return Invalid("GPU {} is {}", slot, gpu.present ? "there already" : "not there");
    }
    gpu.present = options.add;
    unsigned* const end = machine.order + machine.gpu_count;
    if (options.remove) {
      std::copy(std::find(machine.order, end, slot) + 1, end, std::find(machine.order, end, slot));
      --machine.gpu_count;
      return {};
    }
    // It gets the place at which a scan of the bus finds it.
    unsigned* const place = std::find_if(machine.order, end, [&](unsigned s) { return s > slot; });
    std::copy_backward(place, end, end + 1);
    *place = slot;
    ++machine.gpu_count;
    PowerOn(gpu);
    return {};
  });
}

Status ChangeFunction(const SimOptions& options) {
  Rule rule{.function = options.function == "all" ? -1 : FindFunction(options.function)};
  if (rule.function < 0 && options.function != "all") {
    const auto nearest = Nearest(options.function, kFunctions);
    return Invalid("--function {}: the library has no such function{}", options.function,
                   nearest ? fmt::format("; did you mean {}?", *nearest) : "");
  }
  if (!options.latency.empty()) {
    NDP_TRY(const Duration latency, ParseDuration(options.latency).Context("--latency"));
    rule.kind = Rule::Kind::kLatency;
    rule.latency_ns = latency.count();
  } else if (!options.error.empty()) {
    const auto named = std::ranges::find(kReturnTexts, options.error, &ReturnText::name);
    const auto number = ParseUnsigned(options.error);
    if (named == std::end(kReturnTexts) && !number) {
      return Invalid("--error {}: must be a number or one of {}", options.error,
                     fmt::join(kReturnTexts | std::views::transform(&ReturnText::name), ", "));
    }
    rule.error = number ? static_cast<int>(*number) : int{named->value};
  } else {
    rule.kind = options.hang ? Rule::Kind::kHang : Rule::Kind::kMissing;
  }
  if (!options.duration.empty()) {
    NDP_TRY(const Duration duration, ParseDuration(options.duration).Context("--for"));
    rule.until_ns = MonotonicNs() + duration.count();
  }
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const auto slot, SlotOf(simulation, options));
  if (slot) rule.slot = static_cast<int>(*slot);
  return simulation.Change([&](Machine& machine) -> Status {
    EndRules(machine, [&](const Rule& other) {
      return other.function == rule.function &&
             (other.slot == rule.slot || (options.ok && !slot)) &&
             (other.kind == rule.kind || options.ok);
    });
    if (options.ok) return {};
    if (machine.rule_count == kMaxRules) return Invalid("there are {} faults already", kMaxRules);
    machine.rules[machine.rule_count++] = rule;
    return {};
  });
}

const std::vector<Setting>& Settings() {
  static const std::vector<Setting> settings = {
      {"--recovery-action",
       {},
       "0 none, 1 reset, 2 reboot, 3 drain P2P, 4 drain and reset, 5 IMEX domain; -1: the driver "
       "has no recovery actions",
       &Gpu::recovery_action},
      {"--temperature", {}, "Degrees", &Gpu::temperature},
      {"--load", {}, "Percent", &Gpu::load},
      {"--burst-period-ms",
       {},
       "The GPU works only once in this time; 0: always",
       &Gpu::burst_period_ms},
      {"--burst-ms", {}, "How long it works each time", &Gpu::burst_ms},
      {"--gpm", {}, "1: it has the counters for the next four, as Hopper does", &Gpu::gpm},
      {"--sm-activity", {}, "Hundredths of a percent; -1: as much as the load", &Gpu::sm_activity},
      {"--tensor-activity", {}, "Hundredths of a percent", &Gpu::tensor_activity},
      {"--memory-activity", {}, "Hundredths of a percent", &Gpu::memory_activity},
      {"--pcie-sent", {}, "MiB/s", &Gpu::pcie_sent},
      {"--memory-used", {}, "MiB", &Gpu::memory_used_mib},
      {"--power", {}, "Watts", &Gpu::power},
      {"--energy", {}, "Millijoules since the driver was loaded", &Gpu::energy},
      {"--memory-load", {}, "Percent", &Gpu::memory_load},
      {"--encoder-load", {}, "Percent", &Gpu::encoder_load},
      {"--decoder-load", {}, "Percent", &Gpu::decoder_load},
      {"--sm-clock", {}, "MHz", &Gpu::sm_clock},
      {"--memory-clock", {}, "MHz", &Gpu::memory_clock},
      {"--max-sm-clock", {}, "MHz", &Gpu::max_sm_clock},
      {"--max-memory-clock", {}, "MHz", &Gpu::max_memory_clock},
      {"--fan", {}, "Percent", &Gpu::fan},
      {"--power-limit", {}, "Watts", &Gpu::power_limit},
      {"--max-power-limit", {}, "Watts", &Gpu::max_power_limit},
      {"--bmc-power-limit",
       {},
       "Watts; only the enforced limit shows it; -1: there is none",
       &Gpu::bmc_power_limit},
      {"--power-violation", {}, "Nanoseconds at the power limit", &Gpu::power_violation},
      {"--thermal-violation", {}, "Nanoseconds slowed down by heat", &Gpu::thermal_violation},
      {"--memory-temperature", {}, "Degrees", &Gpu::memory_temperature},
      {"--cores", {}, "CUDA cores", &Gpu::cores},
      {"--nvlinks-down", {}, "How many NVLinks are down", &Gpu::nvlinks_down},
      {"--fabric-health", {}, "The fabric's health mask; 1: low bandwidth", &Gpu::fabric_health},
      {"--pcie-lanes", {}, "Lanes of the PCIe link, of 16", &Gpu::pcie_lanes},
      {"--pcie-generation", {}, "Speed of the PCIe link; 0: the highest", &Gpu::pcie_generation},
      {"--pcie-replays", {}, "PCIe replays in a minute", &Gpu::pcie_replay_rate},
      {"--clock-reasons",
       {},
       "Bits: 1 idle, 4 power cap, 8 slowdown, 32 heat (driver), 64 heat (hardware), 128 power "
       "brake",
       &Gpu::clock_reasons},
      {"--unrepairable", {}, "1: memory cannot be repaired", &Gpu::unrepairable},
      {"--sram-threshold", {}, "1: SRAM errors have passed the threshold", &Gpu::sram_threshold},
      {"--display", {}, "1: a display is active", &Gpu::display},
      {"--vgpu-license", {}, "0: a vGPU without a licence; 1: with one", &Gpu::vgpu_license},
      {"--threshold", {}, "Temperature at which the GPU shuts down", &Gpu::shutdown_temperature},
      {"--remap-pending", {}, "1: rows will be remapped at the next reset", &Gpu::remap_pending},
      {"--remap-failure", {}, "1: a row could not be remapped", &Gpu::remap_failure},
      {"--retired-pending",
       {},
       "1: pages will be retired at the next reboot",
       &Gpu::retired_pending},
      {"--ecc-uncorrected", {}, "Uncorrected ECC errors", &Gpu::ecc_errors},
      {"--compute-mode",
       {{"default", "0"}, {"prohibited", "2"}, {"exclusive", "3"}},
       "default, prohibited or exclusive",
       &Gpu::compute_mode},
      {"--cuda-fault",
       {{"none", "0"}, {"wrong-result", "1"}, {"hang", "2"}, {"crash", "3"}, {"no-start", "4"}},
       "What a CUDA kernel does: none, wrong-result, hang or crash; no-start: cuInit fails",
       &Gpu::cuda_fault},
      {"--passed-through",
       {},
       "1: in a virtual machine, where Ampere needs a reboot for a new MIG mode",
       &Gpu::passed_through},
      {"--confidential",
       {{"off", "0"}, {"on", "1"}, {"protected-pcie", "2"}},
       "Confidential computing: off, on or protected-pcie",
       &Gpu::confidential},
      {"--confidential-ready",
       {},
       "1: confidential GPUs accept work, until the next boot",
       &Gpu::confidential_ready},
      {"--hide-mig-profiles",
       {},
       "1: MIG profiles are listed only in MIG mode, as by driver 535",
       &Gpu::hides_mig_profiles},
      {"--persistenced-socket",
       {},
       "0: NVML cannot reach nvidia-persistenced, as in a container without its socket",
       &Gpu::persistenced_socket},
      {"--instances-open",
       {},
       "1: monitoring has the GPU instances open, so they cannot be destroyed",
       &Gpu::instances_open},
      {"--fabric",
       {{"not-supported", "0"}, {"not-started", "1"}, {"in-progress", "2"}, {"completed", "3"}},
       "Registration with the fabric: not-supported, not-started, in-progress or completed",
       &Gpu::fabric_state},
      {"--fabric-status",
       {},
       "Result of a completed registration: 0 is success, 999 unknown",
       &Gpu::fabric_status},
      {"--persistence",
       {},
       "0: the driver shuts the GPU down when its last client closes, and ECC errors start at 0",
       &Gpu::persistence_mode},
      {"--init-ms", {}, "How long the GPU's initialisation takes after that", &Gpu::init_ms},
      {"--timeout-ms", {}, "How long each call takes in the state times-out", &Gpu::timeout_ms},
      {"--event-types",
       {},
       "Bits of the supported event types; 0: events are not supported",
       &Gpu::event_types},
  };
  return settings;
}

Status Set(const SimOptions& options) {
  const auto given = [](const auto& value) { return value.has_value(); };
  if (std::ranges::none_of(options.settings, given)) {
    return Invalid("nothing to set; --help shows what there is");
  }
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const auto slot, SlotOf(simulation, options));
  return simulation.Change([&](Machine& machine) {
    for (unsigned i = 0; i < kMaxGpus; ++i) {
      if (!machine.gpus[i].known || slot.value_or(i) != i) continue;
      Gpu& gpu = machine.gpus[i];
      gpu.BeforeLoadChanges(WallClockUs());
      const bool had_joined = gpu.fabric_state_now() == 3;
      for (std::size_t n = 0; n < options.settings.size(); ++n) {
        if (options.settings[n]) gpu.*Settings()[n].field = *options.settings[n];
      }
      // The first GPU instance suspends the registration: kmigmgrSetMIGState.
      gpu.fabric_suspended = !had_joined && gpu.has_instances();
    }
  });
}

Status ChangeProcess(const SimOptions& options) {
  GpuProcess process = options.process;
  if (process.pid == 0) return Invalid("--pid must be above 0");
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(process.slot, simulation.FindGpu(options.gpu));
  return simulation.Change([&](Machine& machine) -> Status {
    auto& all = machine.processes;
    auto* entry = std::ranges::find_if(all, [&](const GpuProcess& each) {
      return each.pid == process.pid && each.slot == process.slot;
    });
    if (entry != all.end()) {
      process.earlier_load = entry->load;
      process.load_since_us = WallClockUs();
    }
    if (entry == all.end()) entry = std::ranges::find(all, 0U, &GpuProcess::pid);
    if (entry == all.end()) return Invalid("there are {} processes already", kMaxProcesses);
    *entry = options.remove ? GpuProcess() : process;
    SumProcesses(machine, process.slot);
    return {};
  });
}

Status ResetGpu(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const unsigned slot, simulation.FindGpu(options.gpu));
  NDP_TRY(simulation.CheckUnused());
  return simulation.Change([&](Machine& machine) { Reset(machine.gpus[slot]); });
}

Status ClearFaults(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const auto slot, SlotOf(simulation, options));
  return Clear(simulation, slot);
}

Status ChangeMig(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const unsigned slot, simulation.FindGpu(options.gpu));
  if (!simulation.machine().gpus[slot].has_mig()) {
    return Error(Code::kUnsupported, fmt::format("GPU {} has no MIG", slot));
  }
  Gpu gpu = simulation.machine().gpus[slot];
  if (options.layout || !options.mode.empty()) gpu.mig_by_client = false;
  gpu.fabric_suspended = gpu.fabric_suspended && gpu.has_instances();
  if (!options.mode.empty()) {
    NDP_TRY(const bool on, OnOff("--mode", options.mode));
    if (gpu.mig_mode != on) {
      NDP_TRY(simulation.CheckUnused());
      gpu.mig = {};
    }
    gpu.mig_mode = gpu.mig_pending = on;
  }
  if (!options.pending.empty()) {
    NDP_TRY(gpu.mig_pending, OnOff("--pending", options.pending));
  }
  if (!options.permission.empty()) {
    NDP_TRY(gpu.mig_monitor, OnOff("--permission", options.permission));
  }
  if (options.layout) {
    if (!gpu.mig_mode) {
      return Error(Code::kUnsupported, fmt::format("GPU {} is not in MIG mode (--mode on)", slot));
    }
    NDP_TRY(gpu.mig, ParseMigLayout(*options.layout, gpu, simulation.machine().mig_changes));
  }
  return simulation.Change([&](Machine& machine) {
    machine.gpus[slot] = gpu;
    if (!options.layout) return;
    ++machine.mig_changes;
    machine.Send({.type = 0x100, .slot = slot});  // nvmlEventMigConfigChange
  });
}

Status ChangeDriver(const SimOptions& options) {
  if (options.action == "upgrade" && !IsDriverVersion(options.version)) {
    return Invalid("--version {}: must be a version such as 575.57.08", options.version);
  }
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  if (options.action == "uvm-error")
    return os::WriteNamedFile(simulation.root() / kUvmFailedPath, "");
  if (options.action != "back") EndUvmError(simulation);
  return simulation.Change([&](Machine& machine) {
    machine.driver_loaded = options.action != "gone";
    if (options.action == "gone") {
      ++machine.driver_loads;
      machine.gone_status = options.status;
      if (options.files) machine.driver_installed = false;
      return;
    }
    machine.driver_installed = true;
    if (options.action != "upgrade") return;
    ++machine.driver_loads;
    SetText(machine.driver_version, options.version);
  });
}

Status Boot(const SimOptions& options) {
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const auto from, ParseOrder(simulation, options.order));
  EndUvmError(simulation);
  std::error_code no_log;
  std::filesystem::resize_file(simulation.root() / KernelLogPath(simulation.machine()), 0, no_log);
  return simulation.Change([&](Machine& machine) {
    for (GpuProcess& each : machine.processes) {
      if (each.pid == 0) continue;
      each.pid = 0;
      SumProcesses(machine, each.slot);
    }
    const std::vector<Gpu> before(std::begin(machine.gpus), std::end(machine.gpus));
    for (std::size_t i = 0; i < from.size(); ++i) {
      const unsigned slot = machine.order[i];
      machine.gpus[slot] = before[from[i]];
      machine.gpus[slot].pci = before[slot].pci;
      machine.gpus[slot].numa_node = before[slot].numa_node;
    }
    SetText(machine.boot_id, NewBootId());
    ++machine.driver_loads;
    for (Gpu& gpu : machine.gpus) {
      // Only Ampere stores its MIG mode.
      if (gpu.mig_by_client && gpu.architecture != kAmpere) gpu.mig_pending = false;
      PowerOn(gpu);
    }
  });
}

}  // namespace ndp::sim
