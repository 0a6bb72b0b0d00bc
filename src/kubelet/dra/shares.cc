#include "dra/shares.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

namespace ndp::dra {
namespace {

// NVML's compute modes that allow only one process.
constexpr int kExclusiveThread = 1;
constexpr int kExclusiveProcess = 3;

}  // namespace

int MostReplicas(const resources::Resources& offered) {
  const auto fits = [&offered](int most) {
    int devices = 0;
    for (const resources::Resource& resource : offered.resources) {
      for (const resources::Device& device : resource.devices) {
        devices += std::min(device.ids(), most);
      }
    }
    return devices <= kMaxDevices;
  };
  int most = kMaxDevices;
  while (most > 1 && !fits(most)) --most;
  return most;
}

OfferedDevice FindOffered(const resources::Resources& offered, std::string_view uuid) {
  for (const resources::Resource& resource : offered.resources) {
    const auto device = std::ranges::find(resource.devices, uuid, &resources::Device::uuid);
    if (device != resource.devices.end()) return {&resource, &*device};
  }
  return {};
}

Shares PlanShares(const resources::Inputs& in, bool server_drops_shares,
                  std::vector<Condition>& conditions) {
  Shares shares{.most_replicas = MostReplicas(in.resources)};
  const bool by_memory = in.settings.dra.memory_shares && !server_drops_shares;
  if (in.settings.dra.memory_shares && server_drops_shares) {
    conditions.push_back(
        {.reason = Reason::kNoMemoryShares,
         .message = "claims get whole GPUs, because the API server drops the fields for shares",
         .next_step = "use Kubernetes 1.36 or later; or turn on the feature gate "
                      "DRAConsumableCapacity, and restart the plugin's pod"});
  }
  for (const resources::Resource& resource : in.resources.resources) {
    int replicas = 0;
    for (const resources::Device& device : resource.devices) {
      replicas = std::max(replicas, device.replicas);
      const inventory::Gpu* gpu = in.machine->FindUuid(device.uuid);
      if (!by_memory || device.shared() || device.mig() || gpu == nullptr || gpu->mig_enabled() ||
          gpu->memory_bytes.value_or(0) >> 20 == 0) {
        continue;
      }
      if (gpu->compute_mode != kExclusiveProcess && gpu->compute_mode != kExclusiveThread) {
        shares.by_memory.insert(device.uuid);
        continue;
      }
      conditions.push_back(
          {.target = device.target(resource.name),
           .reason = Reason::kNoMemoryShares,
           .message = "a claim gets all of it, because the compute mode allows only one process",
           .next_step = "nvidia-smi --compute-mode=0"});
    }
    if (replicas <= shares.most_replicas) continue;
    conditions.push_back(
        {.target = {.resource = resource.name},
         .reason = Reason::kDraLimited,
         .message = fmt::format("each device of {} has {} replicas instead of {}, because a node "
                                "with DRA lists at most {} devices",
                                resource.name, shares.most_replicas, replicas, kMaxDevices),
         .next_step = "lower `replicas`, or switch this node to the device plugin API"});
  }
  return shares;
}

}  // namespace ndp::dra
