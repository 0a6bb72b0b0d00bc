#include "selftest/conditions.h"

#include <fmt/format.h>

#include <algorithm>
#include <string>
#include <tuple>
#include <utility>

#include "inventory/expected_gpus.h"
#include "inventory/gpus_file.h"
#include "selftest/child.h"
#include "selftest/device_checks.h"
#include "selftest/plugin_status.h"
#include "status/gpu_words.h"
#include "status/summary.h"
#include "store/file.h"

namespace ndp::selftest {

// Fences and changes that are under way are not faults.
void AddConditions(const report::NodeReport& node, Checklist& list) {
  std::vector<report::ConditionReport> conditions = node.conditions;
  // Equal lines are joined if they follow each other.
  std::ranges::stable_sort(conditions, {}, [](const report::ConditionReport& each) {
    return std::tuple(!each.blocks, each.reason.name(), each.message, each.index);
  });
  for (const report::ConditionReport& each : conditions) {
    if (each.cause != Cause::kFault) continue;
    const bool fails = each.blocks || each.reason == Reason::kGpuMissing;
    const Outcome outcome = fails ? Outcome::kFailed : Outcome::kWarning;
    const std::string gpu =
        each.index ? "GPU " + status::GpuName(node, *each.index, each.target.gpu) : "";
    if (list.HasSaid(gpu, each.message, outcome)) continue;
    std::string name = (gpu.empty() ? "node" : gpu) + " " + each.reason.name();
    if (gpu.empty() && each.reason == Reason::kGpuMissing) name = "PCI bus";
    list.Add({outcome, name, each.message, each.next_step.empty() ? kDoctorStep : each.next_step});
  }
}

namespace {

// The file may be old, so these are only warnings.
void CheckRememberedGpus(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                         Checklist& list) {
  const store::File file(store::Id::kGpus,
                         store::PlaceOf(options.kubelet_directory, options.common.host_root));
  const auto stored = file.Read();
  if (!stored.ok() || !inventory::SeesAllGpus()) return;
  const auto saved = inventory::GpusFromDoc(*stored);
  if (!saved.ok() || saved->machine.gpus.size() <= gpus.size()) return;
  for (const inventory::Gpu& old : saved->machine.gpus) {
    const auto is_it = [&](const FoundGpu& gpu) {
      return gpu.uuid == old.uuid || gpu.pci_bus_id == old.pci_bus_id;
    };
    if (std::ranges::any_of(gpus, is_it)) continue;
    list.Add({Outcome::kWarning, "earlier GPU " + old.pci_bus_id,
              fmt::format("when the plugin last ran, the node had {} GPUs, and now {} work",
                          saved->machine.gpus.size(), gpus.size()),
              "look for NVRM and PCIe errors in the kernel log; none if the GPU was removed on "
              "purpose"});
  }
}

}  // namespace

void CheckNodePlugin(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                     Checklist& list) {
  const auto node = ReadStatus(options.kubelet_directory, options.limit);
  if (!node.ok() && node.error().code() == Code::kNotFound && !gpus.empty())
    return CheckRememberedGpus(options, gpus, list);
  if (!node.ok()) return;  // if one runs, the kernels have been skipped for this
  AddConditions(*node, list);
  if (!status::IsRegistered(*node)) {
    list.Add({Outcome::kWarning, "kubelet",
              "the node's plugin is not registered, so no pod gets a GPU", status::kRegisterStep});
  }
}

void CheckTemporaryPlugin(const report::NodeReport& node, Checklist& list) {
  report::NodeReport relevant = node;
  // What else blocks a device is the result of its kernel, and the GPUs have checks of their own.
  std::erase_if(relevant.conditions, [](const report::ConditionReport& each) {
    const bool is_relevant = each.reason == Reason::kEventsNotWatched ||
                             each.source == ConditionSource::kDriver ||
                             each.source == ConditionSource::kDriverFiles;
    return each.reason != Reason::kGpuMissing && (each.blocks || !is_relevant);
  });
  AddConditions(relevant, list);
}

void CheckHealthAgain(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                      Checklist& list) {
  list.Begin("health polls");
  const Result<PolledGpus> polled = PollGpus(options, gpus);
  if (!polled.ok()) {
    if (Interrupted()) return;
    list.Add({Outcome::kFailed, "health polls", polled.error().message(), kKernelLogStep});
    return;
  }
  // The active checks can bring a fault to light, such as a row of memory that must be remapped.
  for (CheckResult each : polled->health) {
    if (each.outcome == Outcome::kPassed || list.HasSaid(each.name, each.message, each.outcome))
      continue;
    each.name += " health";
    list.Add(std::move(each));
  }
  AddConditions(polled->degraded, list);
}

}  // namespace ndp::selftest
