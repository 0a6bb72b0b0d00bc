#include "dra/shares.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/one_line.h"
#include "base/text.h"
#include "dra/state.h"

namespace ndp::dra {
namespace {

constexpr std::string_view kReplicaMark = "-share-";
// NVML's compute modes that allow only one process.
constexpr int kExclusiveThread = 1;
constexpr int kExclusiveProcess = 3;

// A whole number in the forms that the API server writes: "50Gi", "1048576k", "1048576e3". Not set
// from 1 PiB on, so that sums cannot overflow.
std::optional<std::uint64_t> BytesOfQuantity(std::string_view text) {
  constexpr std::uint64_t kTooMuch = std::uint64_t{1} << 50;
  const std::size_t digits = std::min(text.find_first_not_of("0123456789"), text.size());
  const std::string_view unit = text.substr(digits);
  std::uint64_t base = 1000;
  std::optional<std::uint64_t> power;
  if (unit.empty()) {
    power = 0;
  } else if (unit.starts_with('e')) {
    base = 10;
    power = ParseUnsigned(unit.substr(1));
  } else if (unit.size() == 1 || unit.substr(1) == "i") {
    if (unit.size() == 2) base = 1024;
    const std::size_t at = std::string_view(base == 1024 ? "KMGT" : "kMGT").find(unit[0]);
    if (at != std::string_view::npos) power = at + 1;
  }
  std::uint64_t bytes = ParseUnsigned(text.substr(0, digits)).value_or(0);
  if (!power || bytes == 0) return std::nullopt;
  for (std::uint64_t i = 0; i < *power && bytes < kTooMuch; ++i) bytes *= base;
  return bytes < kTooMuch ? std::optional(bytes) : std::nullopt;
}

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

}  // namespace

std::string ReplicaName(std::string_view device, int replica) {
  return fmt::format("{}{}{}", device, kReplicaMark, replica);
}

std::optional<std::uint64_t> ReplicaOf(std::string_view name) {
  const std::size_t at = name.find(kReplicaMark);
  if (at == std::string_view::npos) return std::nullopt;
  const std::string_view number = name.substr(at + kReplicaMark.size());
  // One replica must not have two names.
  if (number.size() > 1 && number.starts_with('0')) return std::nullopt;
  return ParseUnsigned(number);
}

std::string_view WithoutReplica(std::string_view name) {
  return ReplicaOf(name) ? name.substr(0, name.find(kReplicaMark)) : name;
}

Shares PlanShares(const resources::Inputs& in, bool server_drops_shares,
                  std::vector<Condition>& conditions) {
  Shares shares{.most_replicas = MostReplicas(in.resources)};
  const bool by_memory = in.settings.dra.memory_shares && !server_drops_shares;
  if (in.settings.dra.memory_shares && server_drops_shares) {
    conditions.push_back(
        {.reason = Reason::kNoMemoryShares,
         .message = "claims get whole GPUs, because the API server drops the fields for shares",
         .next_step = "use Kubernetes 1.36 or later, or turn on the feature gate "
                      "DRAConsumableCapacity; then restart the plugin's pod"});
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
         .next_step = "lower `replicas`, or give this node the api device-plugin"});
  }
  return shares;
}

Result<std::uint64_t> MemoryOfShare(const report::DraResult& result) {
  if (result.share_id.empty() && result.consumed_capacity.empty()) return std::uint64_t{0};
  const auto invalid = [&result](const std::string& why) {
    return Error(Code::kInvalidArgument, fmt::format("its share of {} {}", result.device, why));
  };
  if (!IsUid(result.share_id)) {
    return invalid(fmt::format("has the ID \"{}\"; expected a UID", OneLine(result.share_id)));
  }
  if (result.admin_access) return std::uint64_t{0};  // the scheduler does not count it either
  if (result.device.contains("-mig-") || ReplicaOf(result.device)) {
    return invalid("is not supported: only whole GPUs are shared by memory");
  }
  if (result.consumed_capacity.size() != 1 || !result.consumed_capacity.contains("memory")) {
    return invalid("is not supported: expected the capacity memory, and no other");
  }
  const std::string& text = result.consumed_capacity.at("memory");
  const std::optional<std::uint64_t> bytes = BytesOfQuantity(text);
  if (!bytes) {
    return invalid(fmt::format("has the memory \"{}\"; expected e.g. 10Gi", OneLine(text)));
  }
  return (*bytes + (1U << 20) - 1) >> 20;
}

}  // namespace ndp::dra
