#include "selftest/selftest.h"

#include <algorithm>

#include "selftest/change.h"
#include "selftest/child.h"
#include "selftest/conditions.h"
#include "selftest/device_checks.h"
#include "selftest/driver_checks.h"
#include "selftest/gpu_use.h"
#include "selftest/survey.h"
#include "selftest/temporary_plugin.h"

namespace ndp::selftest {
namespace {

// Before the driver is opened, because that would keep a reset of the node's plugin from working.
bool MayBegin(const SelftestOptions& options, Checklist& list) {
  if (!options.change.empty()) {
    const std::string other =
        options.in_pod ? "a pod cannot see who else uses the node" : FindOtherPlugin(options);
    return other.empty() || list.Add({Outcome::kFailed, "change", other, kSpareMachineStep});
  }
  const std::string maintenance = FindMaintenance(options);
  if (maintenance.empty()) return true;
  list.Add({Outcome::kSkipped, "driver", maintenance,
            "try again when `ndp status` shows that it has finished"});
  return false;
}

void CheckMachine(const SelftestOptions& options, const FoundMachine& machine, Checklist& list) {
  const std::string& name = options.change.empty() ? options.even_if_used : options.change;
  const auto named =
      std::ranges::find_if(machine.gpus, [&](const FoundGpu& gpu) { return gpu.IsCalled(name); });
  if (!name.empty() && named == machine.gpus.end()) {
    list.Add({Outcome::kFailed, options.change.empty() ? "even-if-used" : "change",
              "no GPU '" + name + "' has passed its check",
              "give the index, UUID or PCI address of a GPU that works"});
    return;
  }
  if (options.in_pod) return CheckOwnDevices(options, machine, list);
  if (machine.platform != "nvml") {
    if (options.change.empty()) return CheckWithoutContainer(options, machine, list);
    list.AddKernel({Outcome::kSkipped, "kernel",
                    "on " + machine.platform + ", ndp cannot change a GPU", "leave out --change"});
    return;
  }
  if (!options.change.empty()) return CheckChanges(options, *named, list);
  TemporaryPlugin plugin(options);
  if (const Status started = plugin.Start({}); !started.ok()) {
    list.Add({Outcome::kFailed, "plugin", started.error().message(),
              "set TMPDIR to a directory with a short path that you may write"});
    return;
  }
  CheckDevices(options, plugin, machine.gpus, list);
}

}  // namespace

void RunChecks(const SelftestOptions& options, Checklist& list) {
  CatchInterrupts();
  if (!MayBegin(options, list)) return;
  const auto machine = CheckDriver(options, list);
  if (options.is_recorded && !Interrupted()) {
    list.Begin("recording");
    Survey(options);
  }
  if (machine && !options.only_queries && !Interrupted()) CheckMachine(options, *machine, list);
  if (options.change.empty() && !Interrupted()) {
    // The node's plugin comes first, because its settings decide what blocks a GPU.
    const std::vector<FoundGpu> gpus = machine ? machine->gpus : std::vector<FoundGpu>();
    if (!options.in_pod) CheckNodePlugin(options, gpus, list);
    if (!gpus.empty()) CheckHealthAgain(options, gpus, list);
  }
  if (Interrupted()) list.Add({Outcome::kFailed, "selftest", "interrupted", "run it again"});
}

}  // namespace ndp::selftest
