#include "selftest/driver_checks.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <memory>
#include <set>
#include <utility>

#include "base/fabric_steps.h"
#include "base/ids.h"
#include "base/text.h"
#include "doc/fields.h"
#include "driver/platform.h"
#include "health/degradation.h"
#include "health/probe.h"
#include "inventory/scan.h"
#include "nvml/dl_driver.h"
#include "report/advice_text.h"
#include "report/json.h"
#include "selftest/child.h"
#include "selftest/kernel.h"

namespace ndp::selftest {
namespace {

constexpr char kReportStep[] =
    "this driver's response is unexpected; please report that, with this output";

struct FoundFormat : ActiveFormat {
  using ActiveFormat::Fields;
  static void Fields(auto& io, doc::Is<FoundMigDevice> auto& mig) {
    io("uuid", mig.uuid);
    io("profile", mig.profile);
    io("place", mig.place);
  }
  static void Fields(auto& io, doc::Is<health::MemoryFacts> auto& memory) {
    io("shared", memory.shared);
    io("mayDriveDesktop", memory.may_drive_desktop);
    io("idleMiB", memory.idle_mib);
  }
  static void Fields(auto& io, doc::Is<FoundGpu> auto& gpu) {
    io("index", gpu.index);
    io("uuid", gpu.uuid);
    io("pciBusId", gpu.pci_bus_id);
    io("hasMig", gpu.has_mig);
    io("migOn", gpu.mig_on);
    io("migPending", gpu.mig_pending);
    io("migDevices", gpu.mig_devices);
    io("memory", gpu.memory);
    io("traits", gpu.traits);
    io("migInstances", gpu.mig_instances);
    io("migObstacle", gpu.mig_obstacle);
  }
};

// Only in a child.
class DriverSession {
 public:
  explicit DriverSession(const SelftestOptions& options)
      : options_(options),
        nvml_(options.common.driver_root_ctr_path),
        loader_(nvml_, driver::PlaceOf(options.common)) {
    nvml_.ReadMigSetups(!options.change.empty());
  }

  Result<std::shared_ptr<nvml::Driver>> Open() {
    BeginStep("the start of NVML");
    return loader_.Open();
  }
  inventory::MachineState MachineWith(std::vector<nvml::Reply<nvml::Gpu>> gpus) const {
    const inventory::ScanResult scan{.driver = {}, .gpus = std::move(gpus)};
    return inventory::Assemble(loader_.PlatformOf(scan), scan,
                               os::HostFs(options_.common.host_root));
  }

 private:
  const SelftestOptions& options_;
  nvml::DlLoader nvml_;
  driver::PlatformLoader loader_;
};

// NVML may list devices that the pod has not got.
bool PodHas(const std::vector<std::string>& nodes) {
  return std::ranges::all_of(nodes, [](const auto& node) { return os::HostFs().Exists(node); });
}

FoundGpu Describe(const inventory::Gpu& gpu, inventory::Platform platform, bool in_pod) {
  FoundGpu found{.index = gpu.index,
                 .uuid = gpu.uuid,
                 .pci_bus_id = gpu.pci_bus_id,
                 .has_mig = gpu.mig_mode.has_value(),
                 .mig_on = gpu.mig_enabled(),
                 .mig_pending = gpu.mig_mode && gpu.mig_mode->pending,
                 .memory = health::MemoryFactsOf(gpu, platform)};
  std::vector<nvml::GpuInstance> instances;
  if (gpu.mig_setup && *gpu.mig_setup) {
    instances = (*gpu.mig_setup)->instances;
  } else if (gpu.mig_setup && gpu.mig_enabled()) {
    found.mig_obstacle = "its MIG setup cannot be read: " + gpu.mig_setup->error().Message();
  }
  if (gpu.mig_failure) found.mig_obstacle = gpu.mig_failure->Message();
  for (const nvml::GpuInstance& each : instances) {
    found.mig_instances += fmt::format("[profile {} at {}, compute slices {}]", each.profile_id,
                                       each.placement.start, fmt::join(each.compute_slices, "+"));
    if (each.compute_slices.empty()) found.mig_obstacle = "it has an empty GPU instance";
  }
  for (const inventory::MigDevice& mig : gpu.mig) {
    if (in_pod && !PodHas(mig.device_nodes)) continue;
    if (mig.profile.empty()) found.mig_obstacle = "the profile of " + mig.uuid + " is unknown";
    const auto instance = std::ranges::find(instances, mig.gpu_instance, &nvml::GpuInstance::id);
    const unsigned start = instance == instances.end() ? 0 : instance->placement.start;
    found.mig_devices.push_back(
        {mig.uuid, mig.profile,
         fmt::format("{} at {}.{}", mig.profile, start, mig.compute_instance)});
  }
  return found;
}

// Whether a reply is one that ndp expects of a GPU that works.
template <typename T>
Status Expected(const nvml::Reply<T>& reply) {
  if (reply || reply.error().unsupported() || reply.error().no_permission()) return {};
  return reply.error().ToError();
}

Status Believe(bool holds, std::string otherwise) {
  return holds ? Status() : Error(Code::kUnsupported, std::move(otherwise));
}

bool HasPciAddress(const inventory::Gpu& gpu) {
  return NormalizePciBusId(gpu.pci_bus_id) == gpu.pci_bus_id;
}

// On Tegra and WSL, pods do not get a GPU by its name. An Orin has no PCI address, and its UUID has
// no prefix.
Status CheckIdentity(nvml::Driver& driver, const inventory::Gpu& gpu,
                     inventory::Platform platform) {
  if (platform == inventory::Platform::kNvml) {
    NDP_TRY(Believe(gpu.uuid.starts_with("GPU-"), "its UUID is " + gpu.uuid));
    NDP_TRY(Believe(HasPciAddress(gpu), "its PCI address is " + gpu.pci_bus_id));
  }
  const auto identity = driver.Identify(gpu.pci_bus_id);
  if (!identity) return identity.error().ToError();
  return Believe(identity->uuid == gpu.uuid && identity->index == gpu.index,
                 "its PCI address leads to " + identity->uuid);
}

Status CheckEvents(nvml::Driver& driver, const std::string& pci_bus_id) {
  constexpr std::uint64_t kWanted = nvml::kEventXid | nvml::kEventDoubleBitEcc;
  const auto events = driver.OpenEvents();
  if (!events) return Expected(events);
  const auto nothing = (*events)->Register(pci_bus_id, 0);
  NDP_TRY(Expected(nothing));
  NDP_TRY(Believe(!nothing, "it can be watched for no event at all"));
  const auto mask = (*events)->Register(pci_bus_id, kWanted);
  if (!mask) return Expected(mask);
  NDP_TRY(Believe((*mask & ~kWanted) == 0, "it is watched for other events than ndp requested"));
  return Expected((*events)->Wait(std::chrono::milliseconds(20)));
}

Status CheckAnswers(nvml::Driver& driver, const inventory::Gpu& gpu, inventory::Platform platform) {
  BeginStep("the search by its PCI address");
  NDP_TRY(CheckIdentity(driver, gpu, platform));
  BeginStep("the query of its memory");
  const auto used = driver.UsedMemory(gpu.pci_bus_id);
  NDP_TRY(Expected(used));
  NDP_TRY(Believe(!used || !gpu.memory_bytes || *used <= *gpu.memory_bytes,
                  "it uses more memory than it has"));
  // Their NVML has only a part of the functions, and ndp does without the others.
  if (platform != inventory::Platform::kNvml) return {};
  BeginStep("the query of its NVLinks");
  NDP_TRY(Expected(driver.ActiveLinks(gpu.pci_bus_id)));
  BeginStep("the wait for its events");
  return CheckEvents(driver, gpu.pci_bus_id);
}

CheckResult JudgeHealth(const health::ProbeResult& probe, const inventory::Gpu& gpu,
                        const inventory::MachineState& machine, bool in_pod) {
  // As for the plugin: other kinds of driver lack many queries, and WSL says "unknown error" then.
  const bool is_usual = machine.platform == inventory::Platform::kNvml && !probe.sample.vgpu;
  const health::Judgement judged =
      health::Judge(probe, health::ChecksFor(gpu),
                    {.fabric_expected = machine.has_nvswitch, .blame_gpu = is_usual});
  if (judged.lost) return {Outcome::kFailed, "", judged.lost->Message(), kKernelLogStep};
  // `machine` may have been made from this GPU alone.
  const BoardFacts board{probe.sample.passed_through, machine.has_nvswitch,
                         machine.gpus.size() + machine.unlisted.size()};
  const auto step_of = [&board](const health::Finding& finding) {
    return finding.next_step + FabricStepOfGuest(finding.reason, board);
  };
  if (!judged.bad.empty()) {
    const health::Finding& first = judged.bad.front();
    return {Outcome::kFailed, "", first.message,
            first.next_step.empty() ? kKernelLogStep : step_of(first)};
  }
  if (const int action = probe.sample.recovery_action.value_or(0);
      action != 0 && action != health::kRecoverImexDomain) {
    return {Outcome::kFailed, "",
            "the driver asks for recovery action " + health::RecoveryActionText(action),
            "reset the GPU with `ndp reset`, or drain and reboot the node"};
  }
  std::string message = fmt::format("{}{} answers as expected", gpu.model(),
                                    HasPciAddress(gpu) ? " at " + gpu.pci_bus_id : "");
  std::string next_step;
  for (const health::Finding& each : judged.warnings) {
    if (in_pod && each.reason == Reason::kNoPermission) continue;  // it needs no more rights
    message += "; but " + each.message;
    if (next_step.empty()) next_step = step_of(each);
  }
  // The driver asks nvidia_uvm for this, without which CUDA does not start.
  if (gpu.addressing_failure && machine.platform == inventory::Platform::kNvml) {
    message += "; but CUDA may not start, because of " + gpu.addressing_failure->Message();
    if (next_step.empty()) next_step = kReloadUvmStep;
  }
  // A poll allows these too: some laptops cannot read their power.
  for (const nvml::Failure& each : probe.sample.failures) {
    if (!each.no_permission()) message += "; but " + each.Message();
  }
  return {next_step.empty() ? Outcome::kPassed : Outcome::kWarning, "", message, next_step};
}

GpuTraits ReadTraits(nvml::Driver& driver, const inventory::Gpu& gpu,
                     const nvml::HealthSample& sample, const os::HostFs& host) {
  BeginStep("the query of its display and its link");
  const bool is_guest = sample.vgpu || sample.passed_through || HasHypervisor(host);
  return {.has_display = driver.DisplayActive(gpu.pci_bus_id) == true,
          .is_exclusive =
              !gpu.mig_enabled() &&
              sample.compute_mode == std::to_underlying(nvml::ComputeMode::kExclusiveProcess),
          .is_vgpu = sample.vgpu,
          .is_confidential = sample.may_be_confidential,
          .hides_used_memory = !sample.use.memory_used_mib && !driver.UsedMemory(gpu.pci_bus_id),
          .link = ReadLinkRates(host, gpu.pci_bus_id, is_guest)};
}

// Also sets the traits of `found`.
CheckResult CheckGpu(const SelftestOptions& options, nvml::Driver& driver,
                     const inventory::Gpu& gpu, const inventory::MachineState& machine,
                     FoundGpu& found) {
  if (const Status answers = CheckAnswers(driver, gpu, machine.platform); !answers.ok()) {
    return {Outcome::kFailed, "", answers.error().message(),
            answers.error().code() == Code::kUnsupported ? kReportStep : kKernelLogStep};
  }
  BeginStep("the query of its health");
  const health::ProbeResult probe = health::Probe(driver, gpu.pci_bus_id);
  CheckResult result = JudgeHealth(probe, gpu, machine, options.in_pod);
  if (result.outcome != Outcome::kFailed) {
    found.traits = ReadTraits(driver, gpu, probe.sample, os::HostFs(options.common.host_root));
  }
  return result;
}

// Sends what the driver says of itself. Then, for each GPU from `first` on, its index and its
// result.
void ExamineGpus(const SelftestOptions& options, unsigned first) {
  DriverSession session(options);
  const auto driver = session.Open();
  if (!driver.ok()) return SendValue(doc::MapOf({{"error", driver.error().message()}}));
  const auto info = (*driver)->Info();
  const auto count = (*driver)->DeviceCount();
  if (!info || !count) {
    return SendValue(doc::MapOf({{"error", (info ? count.error() : info.error()).Message()}}));
  }
  SendValue(doc::MapOf({{"count", *count},
                        {"version", info->driver_version},
                        {"cuda", info->cuda_version},
                        {"platform", inventory::PlatformName(session.MachineWith({}).platform)}}));
  for (unsigned index = first; index < *count; ++index) {
    SendValue(doc::MapOf({{"index", index}}));
    BeginStep("the scan of the GPU");
    const auto read = (*driver)->ReadGpu(index);
    if (!read) {
      if (options.in_pod && read.error().no_permission()) continue;
      const CheckResult failed{Outcome::kFailed, "", read.error().Message(), kKernelLogStep};
      SendValue(doc::MapOf({{"check", CheckToDoc(failed)}}));
      continue;
    }
    const inventory::MachineState machine = session.MachineWith({read});
    for (const inventory::Gpu& gpu : machine.gpus) {
      // On Tegra and WSL, a pod has all GPUs, and other device nodes.
      const bool has_own_node = machine.platform == inventory::Platform::kNvml;
      if (options.in_pod && has_own_node && !PodHas(gpu.device_nodes)) continue;
      FoundGpu found = Describe(gpu, machine.platform, options.in_pod);
      const CheckResult check = CheckGpu(options, **driver, gpu, machine, found);
      SendValue(doc::MapOf({{"check", CheckToDoc(check)},
                            {"gpu", doc::Write(FoundFormat(), found)},
                            {"platform", inventory::PlatformName(machine.platform)}}));
    }
  }
  SendValue(doc::MapOf({{"index", *count}}));
  BeginStep("the shutdown of NVML");
}

Status CheckRules(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                  unsigned count) {
  std::set<std::string> names;
  for (const FoundGpu& gpu : gpus) {
    std::vector<std::string> own = {gpu.uuid, gpu.pci_bus_id};
    for (const FoundMigDevice& mig : gpu.mig_devices) own.push_back(mig.uuid);
    for (const std::string& name : own) {
      NDP_TRY(Believe(names.insert(name).second, "two devices have " + name));
    }
  }
  DriverSession session(options);
  NDP_TRY(const std::shared_ptr<nvml::Driver> driver, session.Open());
  NDP_TRY(session.Open());
  NDP_TRY(Believe(driver->DeviceCount().has_value(), "closing one session closes another one"));
  BeginStep("the search for a GPU that does not exist");
  NDP_TRY(Believe(!driver->Identify("0000:fe:1f.7"), "a GPU is found at an unused PCI address"));
  NDP_TRY(Believe(!driver->ReadGpu(count), "a GPU is found after the last one"));
  for (const FoundGpu& a : gpus) {
    BeginStep("the query of the topology");
    for (const FoundGpu& b : gpus) {
      if (a.index >= b.index) continue;
      NDP_TRY(Believe(
          driver->CommonAncestor(a.pci_bus_id, b.pci_bus_id).value_or(-1) ==
              driver->CommonAncestor(b.pci_bus_id, a.pci_bus_id).value_or(-1),
          fmt::format("the link from {} to {} differs in the two directions", a.name(), b.name())));
    }
  }
  return {};
}

CheckResult RulesResult(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                        unsigned count) {
  const auto broken = AskChild(options.limit, [&] {
    const Status rules = CheckRules(options, gpus, count);
    SendValue(rules.ok() ? "" : rules.error().message());
  });
  const std::string name = "driver rules";
  if (!broken.ok()) return {Outcome::kFailed, name, broken.error().message(), kKernelLogStep};
  if (!broken->Text().empty()) return {Outcome::kFailed, name, broken->Text(), kReportStep};
  return {Outcome::kPassed, name, "identities, sessions and topology are as expected"};
}

CheckResult DriverResult(const doc::Value& said, bool in_pod) {
  const std::string no_gpu =
      in_pod ? "give the pod a GPU: resources.limits nvidia.com/gpu: 1; if it has one and only a "
               "group may open /dev/nvidia*, add that group to its supplementalGroups"
             : "check that this machine has a GPU; `ndp doctor` shows details";
  if (said.Find("error") != nullptr) {
    return {Outcome::kFailed, "driver", said.TextAt("error"), no_gpu};
  }
  const std::string version = said.TextAt("version");
  if (said.TextAt("platform") != "nvml" && version.empty() && said.At("count").AsInt() == 0) {
    return {Outcome::kSkipped, "driver", "this system has no NVML"};
  }
  if (said.At("count").AsInt() == 0) return {Outcome::kFailed, "driver", "it has no GPU", no_gpu};
  const std::int64_t cuda = said.At("cuda").AsInt().value_or(0);
  const std::string text =
      fmt::format("version {}, CUDA {}.{}", version, cuda / 1000, cuda % 1000 / 10);
  if (version.contains('.') && cuda > 0) return {Outcome::kPassed, "driver", text};
  return {Outcome::kWarning, "driver", "it does not report all its versions: " + text,
          "none on a Jetson; otherwise check that libcuda is installed, with `ndp doctor`"};
}

Result<doc::Value> AskChildForMap(const SelftestOptions& options,
                                  const std::function<Result<doc::Value>()>& work) {
  NDP_TRY(doc::Value answer, AskChild(options.limit, [&] {
            const auto found = work();
            SendValue(found.ok() ? *found : doc::Value(found.error().message()));
          }));
  if (!answer.is_map()) return Error(Code::kUnavailable, answer.Text());
  return answer;
}

}  // namespace

bool FoundGpu::IsCalled(const std::string& text) const {
  return text == uuid || ParseGpuIndex(text) == index || NormalizePciBusId(text) == pci_bus_id;
}

std::optional<FoundMachine> CheckDriver(const SelftestOptions& options, Checklist& list) {
  FoundMachine machine;
  std::optional<bool> usable;
  unsigned count = 0;
  bool any_gpu = false;
  list.Begin("driver");
  // After a GPU that hangs or crashes the child, a new child goes on with the next one.
  for (unsigned first = 0;;) {
    std::optional<unsigned> current;
    const auto name = [&] { return fmt::format("GPU {}", *current); };
    const auto on_value = [&](const doc::Value& value) {
      if (value.Find("platform") != nullptr) machine.platform = value.TextAt("platform");
      if (const auto index = value.At("index").AsInt()) {
        current = *index;
        if (*current < count) list.Begin(name());
      } else if (value.Find("check") != nullptr) {
        CheckResult check = CheckFromDoc(value.At("check"));
        check.name = name();
        any_gpu = true;
        if (!list.Add(std::move(check))) return;
        machine.gpus.push_back(doc::Read<FoundGpu>(FoundFormat(), value.At("gpu")));
      } else if (!usable || value.Find("error") != nullptr) {
        count = static_cast<unsigned>(value.At("count").AsInt().value_or(0));
        usable = list.Add(DriverResult(value, options.in_pod));
      }
    };
    const Status ran = RunInChild(options.limit, [&] { ExamineGpus(options, first); }, on_value);
    if (ran.ok()) break;
    if (Interrupted()) return std::nullopt;
    const bool of_gpu = current && *current < count;
    list.Add({Outcome::kFailed, of_gpu ? name() : "driver", ran.error().message(), kKernelLogStep});
    if (!of_gpu) return std::nullopt;
    any_gpu = true;
    first = *current + 1;
  }
  if (!usable.value_or(false)) return std::nullopt;
  if (count > 0 && !any_gpu) {
    list.Add(
        DriverResult(doc::MapOf({{"error", "none of its GPUs can be used here"}}), options.in_pod));
  }
  if (count > 0 && machine.gpus.empty()) return std::nullopt;
  if (count > 0) {
    list.Begin("driver rules");
    list.Add(RulesResult(options, machine.gpus, count));
  }
  return machine;
}

Result<PolledGpus> PollGpus(const SelftestOptions& options, const std::vector<FoundGpu>& gpus) {
  const auto poll = [&]() -> Result<doc::Value> {
    DriverSession session(options);
    NDP_TRY(const std::shared_ptr<nvml::Driver> driver, session.Open());
    std::vector<nvml::Reply<nvml::Gpu>> scan;
    doc::Value checks = doc::Value::List();
    for (const FoundGpu& gpu : gpus) {
      BeginStep("the scan of " + gpu.name());
      const auto& read = scan.emplace_back(driver->ReadGpu(gpu.index));
      if (read) continue;
      checks.Append(
          CheckToDoc({Outcome::kFailed, gpu.name(), read.error().Message(), kKernelLogStep}));
    }
    const inventory::MachineState machine = session.MachineWith(std::move(scan));
    const auto begin = [](const inventory::Gpu& gpu) {
      BeginStep(fmt::format("the poll of GPU {}", gpu.index));
    };
    for (const inventory::Gpu& gpu : machine.gpus) {
      begin(gpu);
      CheckResult check =
          JudgeHealth(health::Probe(*driver, gpu.pci_bus_id), gpu, machine, options.in_pod);
      check.name = fmt::format("GPU {}", gpu.index);
      checks.Append(CheckToDoc(check));
    }
    report::NodeReport node;
    const os::HostFs host(options.common.host_root);
    for (const Condition& each : health::FindDegraded(*driver, machine, host, begin)) {
      report::ConditionReport& entry = node.conditions.emplace_back(report::ConditionReport{each});
      const unsigned index = machine.FindUuid(each.target.gpu)->index;
      entry.index = index;
      for (std::size_t at = 0; (at = entry.next_step.find(report::kAnyGpu)) != std::string::npos;) {
        entry.next_step.replace(at, report::kAnyGpu.size(), std::to_string(index));
      }
    }
    return doc::MapOf({{"health", checks}, {"degraded", report::ToJson(node)}});
  };
  NDP_TRY(const doc::Value answer, AskChildForMap(options, poll));
  PolledGpus polled;
  for (const doc::Value& each : answer.At("health").items())
    polled.health.push_back(CheckFromDoc(each));
  NDP_TRY(polled.degraded, report::FromJson(answer.At("degraded")));
  return polled;
}

Result<FoundGpu> ReadGpuAgain(const SelftestOptions& options, const FoundGpu& gpu) {
  const auto read = [&]() -> Result<doc::Value> {
    DriverSession session(options);
    NDP_TRY(const std::shared_ptr<nvml::Driver> driver, session.Open());
    BeginStep("the scan of the GPU");
    const auto identity = driver->Identify(gpu.pci_bus_id);
    if (!identity) return identity.error().ToError();
    const auto machine = session.MachineWith({driver->ReadGpu(identity->index)});
    if (machine.gpus.empty()) return Error(Code::kUnavailable, "the GPU cannot be read");
    return doc::Write(FoundFormat(),
                      Describe(machine.gpus.front(), machine.platform, /*in_pod=*/false));
  };
  NDP_TRY(const doc::Value answer, AskChildForMap(options, read));
  return doc::Read<FoundGpu>(FoundFormat(), answer);
}

}  // namespace ndp::selftest
