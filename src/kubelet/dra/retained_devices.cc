#include "dra/retained_devices.h"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

#include "config/settings.h"
#include "dra/claims.h"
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

std::optional<AdvertisedAs> FindAdvertised(const resources::Resources& all,
                                           const std::set<std::string>& enforced,
                                           const std::string& uuid, const std::string& name) {
  const OfferedDevice offered = FindOffered(all, uuid);
  const int most_replicas = MostReplicas(all);
  if (!IsListedAs(offered, name, most_replicas)) return std::nullopt;
  const resources::Device& device = *offered.device;
  return AdvertisedAs{.resource = offered.resource->name,
                      .replicas = std::min(device.replicas, most_replicas),
                      .limit_mib = device.mps ? device.mps->memory_mib : device.share_limit_mib,
                      .memory_enforced = enforced.contains(uuid)};
}

std::optional<AdvertisedAs> FindRecorded(std::span<const Claim> claims, const std::string& name) {
  for (const Claim& claim : claims) {
    for (const ClaimDevice& device : claim.devices) {
      if (device.name == name && device.advertised) return device.advertised;
    }
  }
  return std::nullopt;
}

}  // namespace

void RecordAdvertised(const State& state, const resources::Resources& offered,
                      const std::set<std::string>& enforced, Claim& claim) {
  const Claim* stored = Has(state, claim) ? state.Find(claim.uid) : nullptr;
  for (ClaimDevice& device : claim.devices) {
    if (device.admin_access) continue;
    device.advertised = stored != nullptr
                            ? FindRecorded({stored, 1}, device.name)
                            : FindAdvertised(offered, enforced, device.uuid, device.name);
  }
}

RetainedDevices FindRetainedDevices(const resources::Inputs& in,
                                    std::span<const ledger::ClaimedDevice> claims,
                                    std::span<const Claim> stored, const Shares& shares,
                                    const PreviousSlices& previous) {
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
    const auto known = previous.retained.find(held.name);
    if (known != previous.retained.end() && known->second.device.uuid == held.uuid) {
      out = known->second;
    } else {
      out = ReconstructDevice(held, *gpu, offered, in.settings.common.mig_strategy);
      std::optional<AdvertisedAs> as = FindRecorded(stored, held.name);
      if (!as) as = FindAdvertised(previous.offered, previous.enforced, held.uuid, held.name);
      if (as) {
        out.resource = as->resource;
        out.device.replicas = as->replicas;
        out.device.share_limit_mib = as->limit_mib;
        out.memory_enforced = as->memory_enforced;
      }
    }
    out.by_memory = held.kind == kMemory;
  }
  return retained;
}

}  // namespace ndp::dra
