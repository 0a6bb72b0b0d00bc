#include "ledger/ledger.h"

#include <algorithm>
#include <ranges>
#include <set>
#include <utility>

#include "base/ids.h"
#include "report/mig_labels.h"

namespace ndp::ledger {
namespace {

using report::Availability;
using report::Occupancy;

// Whether a pod that gets the device gets the GPU or a part of it.
bool IsOnGpu(const Target& device, const inventory::Gpu& gpu,
             const inventory::MachineState& machine) {
  if (!IsAllGpus(device.gpu)) return device.gpu == gpu.uuid;
  // A missing GPU must not keep pods from the others.
  return gpu.excluded.empty() &&
         (gpu.present || std::ranges::none_of(machine.gpus, &inventory::Gpu::present));
}

const Condition* WhatBlocks(const Target& device, const resources::Inputs& in) {
  const Condition* why = in.conditions.Blocking(device);
  if (!IsAllGpus(device.gpu)) return why;
  for (const inventory::Gpu& gpu : in.machine->gpus) {
    if (why == nullptr && IsOnGpu(device, gpu, *in.machine))
      why = in.conditions.Blocking({device.resource, gpu.uuid});
  }
  return why;
}

// A container that restarts would open the GPU again, and keep it from being reset.
void CheckStart(const Target& device, const Conditions& conditions, DeviceRow& row) {
  for (const Condition& each : std::views::join(std::views::values(conditions.all()))) {
    if (!each.blocks || !each.target.Overlaps(device)) continue;
    if (each.reason == Reason::kMaintenance) {
      row.in_maintenance = true;
      row.no_start = "is in maintenance: " + each.message;
    } else if (row.no_start.empty() && IsResetOrReboot(each.remedy)) {
      row.no_start =
          (each.remedy == Remedy::kReboot ? "needs a reboot: " : "needs a reset: ") + each.message;
    }
  }
}

bool IsOfOtherPlugin(const std::string& resource, const Conditions& conditions) {
  return std::ranges::any_of(
      std::views::join(std::views::values(conditions.all())), [&](const Condition& each) {
        return each.reason == Reason::kOtherPlugin && each.target.resource == resource;
      });
}

GpuState StateOfRemedy(Remedy remedy) {
  switch (remedy) {
    case Remedy::kNone:
      break;
    case Remedy::kWait:
      return GpuState::kRecovering;
    case Remedy::kReset:
      return GpuState::kNeedsReset;
    case Remedy::kBusReset:
      return GpuState::kNeedsBusReset;
    case Remedy::kReboot:
      return GpuState::kNeedsReboot;
    case Remedy::kReplace:
      return GpuState::kNeedsReplacement;
  }
  return GpuState::kUnhealthy;
}

// `blocking`: the most important first; not empty.
void SetStateAndRemedy(const std::vector<const Condition*>& blocking, report::GpuReport& row) {
  const Condition* worst = std::ranges::max(blocking, {}, &Condition::remedy);
  const bool needs_repair = worst->remedy > Remedy::kWait;
  // To wait is enough only if it ends all of them.
  row.remedy = (needs_repair ? worst : std::ranges::min(blocking, {}, &Condition::remedy))->remedy;
  if (row.availability == Availability::kSome) {
    row.state = GpuState::kPartlyAvailable;
    return;
  }
  const Condition* why = blocking.front();
  if (needs_repair && !why->reason.properties().state) why = worst;
  row.state = why->reason.properties().state.value_or(StateOfRemedy(why->remedy));
  if (why->reason == Reason::kMigChangePending) {
    row.state = row.in_use > 0 ? GpuState::kWaitingForPod : GpuState::kInMaintenance;
  }
  row.reason = why->reason.name();
}

// People fence a GPU because it is broken, and the next shift must still see what it needs.
void ShowFaultBehindFence(std::vector<const Condition*> blocking, report::GpuReport& row) {
  std::erase_if(blocking, [](const Condition* each) { return each->cause != Cause::kFault; });
  if (blocking.empty()) return;
  const Remedy remedy = row.remedy;  // to wait does not end the fence
  SetStateAndRemedy(blocking, row);
  row.remedy = remedy;
}

report::GpuReport RowOf(const inventory::Gpu& gpu, const Ledger& ledger,
                        const Conditions& conditions, bool pods_known) {
  const inventory::MachineState& machine = *ledger.machine;
  report::GpuReport row{.index = gpu.index, .uuid = gpu.uuid, .state = GpuState::kNotOffered};
  const Target whole{.gpu = gpu.uuid};
  for (const Holder& holder : ledger.holders) {
    if (holder.claim.empty() && holder.device.Overlaps(whole)) ++row.in_use;
  }
  for (const ClaimedDevice& held : ledger.claims) {  // several pods may share a claim
    if (held.kind == ClaimedDevice::Kind::kAdmin) continue;
    if (TargetOf("", held.uuid, machine).Overlaps(whole)) ++row.in_use;
  }
  // A device that we cannot find may be one of the MIG devices that cannot be read.
  const auto is_lost = [&](const Holder& each) {
    return machine.FindUuid(each.device.gpu) == nullptr;
  };
  if (pods_known && !(gpu.mig_failure && std::ranges::any_of(ledger.holders, is_lost))) {
    row.occupancy = row.in_use == 0 ? Occupancy::kFree : Occupancy::kHeld;
  }

  std::vector<const Target*> parts;
  std::size_t usable = 0;
  for (const auto& [target, device] : ledger.devices) {
    if (!IsOnGpu(target, gpu, machine)) continue;
    parts.push_back(&target);
    row.offered[target.resource] += device.ids;
    if (device.blocked_by.empty()) ++usable;
  }
  if (usable > 0) {
    row.availability = usable == parts.size() ? Availability::kAll : Availability::kSome;
    row.state = GpuState::kAvailable;
  }

  std::vector<const Condition*> blocking;
  for (const Condition& condition : std::views::join(std::views::values(conditions.all()))) {
    if (!condition.blocks) continue;
    const Target& target = condition.target;
    const bool of_gpu = target == Target{} || target == whole;
    const auto overlaps = [&](const Target* part) { return target.Overlaps(*part); };
    if (of_gpu && condition.reason == Reason::kFenced) row.fenced = true;
    if (of_gpu) row.health = report::Health::kUnhealthy;
    if (of_gpu || std::ranges::any_of(parts, overlaps)) blocking.push_back(&condition);
  }
  if (!gpu.excluded.empty()) {
    row.state = GpuState::kExcluded;
  } else if (!blocking.empty()) {
    row.faulty = std::ranges::any_of(blocking, &Condition::is_fault);
    std::ranges::stable_partition(blocking,
                                  [](const Condition* each) { return !each->target.gpu_instance; });
    SetStateAndRemedy(blocking, row);
    if (row.state == GpuState::kFenced) ShowFaultBehindFence(blocking, row);
  } else if (usable < parts.size()) {  // it is one device with a GPU that is blocked
    row.state = GpuState::kUnhealthy;
    row.reason = ledger.devices.at(*parts.front()).blocked_by.name();
  }
  return row;
}

std::vector<std::string> PodsAmong(const std::vector<Holder>& holders,
                                   const std::vector<Target>& targets, const PodNames& names) {
  std::set<std::string> pods;
  for (const Target& target : targets) {
    for (const Holder& holder : holders) {
      const std::string& pod = holder.pod;
      if (target.Overlaps(holder.device)) pods.insert(names.contains(pod) ? names.at(pod) : pod);
    }
  }
  return {pods.begin(), pods.end()};
}

}  // namespace

bool IsHeldAsAdvertised(ClaimedDevice::Kind kind, bool excludes_mps,
                        const resources::Device& device, bool by_memory) {
  using enum ClaimedDevice::Kind;
  switch (kind) {
    case kWhole:
      return !device.shared();
    case kMemory:
      return by_memory;
    case kReplica:
      return device.shared() && !(device.mps && excludes_mps);
    case kUnknown:
      return !device.shared() && !by_memory;
    case kAdmin:
      break;
  }
  return true;
}

ClaimedDevice::Kind KindOfId(std::string_view id) {
  return StripReplica(id) == id ? ClaimedDevice::Kind::kWhole : ClaimedDevice::Kind::kReplica;
}

int CountConcerns(const std::string& gpu, const Conditions& conditions) {
  std::set<Reason::Id> reasons;
  for (const Condition& each : std::views::join(std::views::values(conditions.all()))) {
    if (each.target.gpu == gpu) reasons.insert(each.reason.id());
  }
  // Any pod can cause it. If its GPU came last, each such pod would break up another whole GPU.
  reasons.erase(Reason::kMemoryShareReused);
  // A slow GPU still computes, so one in MIG mode comes after all of those.
  constexpr int kOfMigMode = 32;
  return static_cast<int>(reasons.size()) +
         (reasons.contains(Reason::kMigModeIgnored) ? kOfMigMode : 0);
}

Target TargetOf(const std::string& resource, std::string_view uuid,
                const inventory::MachineState& machine) {
  if (IsAllGpus(uuid)) return {resource};
  const inventory::Gpu* gpu = machine.FindUuid(uuid);
  Target target = gpu == nullptr ? Target{.gpu = std::string(uuid)} : gpu->TargetOf(uuid);
  target.resource = resource;
  return target;
}

std::vector<std::string> Ledger::PodsOf(const std::vector<Target>& targets,
                                        const PodNames& names) const {
  return PodsAmong(holders, targets, names);
}

std::vector<std::string> Ledger::MonitorsOf(const std::vector<Target>& targets,
                                            const PodNames& names) const {
  return PodsAmong(monitors, targets, names);
}

std::vector<std::string> Ledger::ClaimsOf(const Target& target, const PodNames& names) const {
  std::set<std::string> found;
  for (const std::vector<Holder>* all : {&holders, &monitors}) {
    for (const Holder& holder : *all) {
      const std::string& claim = holder.claim;
      if (claim.empty() || !target.Overlaps(holder.device)) continue;
      found.insert(names.contains(claim) ? names.at(claim) : claim);
    }
  }
  return {found.begin(), found.end()};
}

Ledger BuildLedger(const resources::Inputs& in, bool pods_known,
                   std::span<const ClaimedDevice> claims) {
  Ledger ledger{.machine = in.machine, .claims = {claims.begin(), claims.end()}};
  for (const ClaimedDevice& held : claims) {
    const Target target = TargetOf("", held.uuid, *in.machine);
    std::vector<Holder>& all =
        held.kind == ClaimedDevice::Kind::kAdmin ? ledger.monitors : ledger.holders;
    for (const std::string& pod : held.pods)
      all.push_back({target, pod, held.claim, held.kind, held.memory_mib});
    if (held.pods.empty())
      all.push_back({target, held.claim, held.claim, held.kind, held.memory_mib});
  }
  for (const std::string& resource : in.pods.ResourceNames()) {
    for (const auto& [id, pod] : in.pods.Ids(resource)) {
      if (IsOwnIdForm(id)) {
        ledger.holders.push_back(
            {TargetOf(resource, StripReplica(id), *in.machine), pod, "", KindOfId(id)});
      } else if (in.resources.Find(resource) != nullptr) {
        pods_known = false;  // another device plugin has handed out one of our GPUs
      }
    }
  }
  for (const resources::Resource& resource : in.resources.resources) {
    if (IsOfOtherPlugin(resource.name, in.conditions)) continue;
    for (const resources::Device& device : resource.devices) {
      const Target target = device.target(resource.name);
      DeviceRow& row = ledger.devices[target];
      row.ids += device.ids();
      row.claimed = !claims.empty() && std::ranges::any_of(ledger.holders, [&](const Holder& each) {
        return !each.claim.empty() && target.Overlaps(each.device);
      });
      row.concerns = CountConcerns(device.gpu_uuid, in.conditions);
      const inventory::Gpu* gpu = in.machine->FindUuid(device.gpu_uuid);
      row.programs_died = gpu != nullptr && gpu->programs_died;
      if (const Condition* why = WhatBlocks(target, in)) row.blocked_by = why->reason;
      if (!row.blocked_by.empty()) CheckStart(target, in.conditions, row);
    }
  }
  for (const inventory::Gpu& gpu : in.machine->gpus) {
    ledger.gpus.push_back(RowOf(gpu, ledger, in.conditions, pods_known));
  }
  return ledger;
}

std::set<std::string> UnusedGpus(const Ledger& ledger, const resources::Resources& resources) {
  std::set<std::string> unused;
  for (const report::GpuReport& gpu : ledger.gpus) {
    if (gpu.occupancy == Occupancy::kFree && !gpu.offered.empty()) unused.insert(gpu.uuid);
  }
  for (const Holder& monitor : ledger.monitors) unused.erase(monitor.device.gpu);
  for (const resources::Resource& resource : resources.resources) {
    for (const resources::Device& device : resource.devices) {
      if (device.mps) unused.erase(device.gpu_uuid);
    }
  }
  return unused;
}

}  // namespace ndp::ledger
