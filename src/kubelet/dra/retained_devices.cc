#include "dra/retained_devices.h"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

#include "config/settings.h"
#include "inventory/machine_state.h"

namespace ndp::dra {
namespace {

bool IsListedAs(const OfferedDevice& offered, const std::string& name, int most_replicas) {
  if (offered.device == nullptr) return false;
  const std::optional<std::uint64_t> replica = ReplicaOf(name);
  if (!replica) return !offered.device->shared();
  return std::cmp_less(*replica, std::min(offered.device->replicas, most_replicas));
}

RetainedDevice ReconstructDevice(const ledger::ClaimedDevice& held, const inventory::Gpu& gpu,
                                 const OfferedDevice& offered, config::MigStrategy strategy) {
  const Target target = gpu.TargetOf(held.uuid);
  RetainedDevice out{.resource = "nvidia.com/gpu",
                     .device = {.uuid = held.uuid,
                                .gpu_uuid = gpu.uuid,
                                .gpu_instance = target.gpu_instance,
                                .compute_instance = target.compute_instance}};
  const auto mig = std::ranges::find(gpu.mig, held.uuid, &inventory::MigDevice::uuid);
  if (offered.resource != nullptr) {
    out.resource = offered.resource->name;
  } else if (mig != gpu.mig.end() && strategy != config::MigStrategy::kSingle) {
    out.resource = "nvidia.com/mig-" + mig->profile;
    std::ranges::replace(out.resource, '+', '.');
  }
  if (const auto replica = ReplicaOf(held.name))
    out.device.replicas = static_cast<int>(std::clamp<std::uint64_t>(*replica + 1, 2, kMaxDevices));
  return out;
}

}  // namespace

RetainedDevices FindRetainedDevices(const resources::Inputs& in,
                                    std::span<const ledger::ClaimedDevice> claims,
                                    const Shares& shares, const resources::Resources& last_offered,
                                    const RetainedDevices& last) {
  using enum ledger::ClaimedDevice::Kind;
  RetainedDevices retained;
  for (const ledger::ClaimedDevice& held : claims) {
    const inventory::Gpu* gpu = in.machine->FindUuid(held.uuid);
    const OfferedDevice offered = FindOffered(in.resources, held.uuid);
    if (held.kind == kAdmin || gpu == nullptr ||
        IsListedAs(offered, held.name, shares.most_replicas)) {
      continue;
    }
    RetainedDevice& out = retained[held.name];
    const auto known = last.find(held.name);
    const OfferedDevice before = FindOffered(last_offered, held.uuid);
    if (known != last.end() && known->second.device.uuid == held.uuid) {
      out = known->second;
    } else if (IsListedAs(before, held.name, kMaxDevices)) {
      out = {.resource = before.resource->name, .device = *before.device};
    } else {
      out = ReconstructDevice(held, *gpu, offered, in.settings.common.mig_strategy);
    }
    out.by_memory = held.kind == kMemory;
  }
  return retained;
}

}  // namespace ndp::dra
