#include "status/config_diff.h"

#include <fmt/format.h>

#include <algorithm>
#include <iterator>
#include <map>
#include <set>
#include <utility>

#include "base/one_line.h"
#include "config/load.h"

namespace ndp::status {
namespace {

constexpr std::string_view kRestartStep =
    "after the change, replace these pods with a rolling restart, which needs a free share. If "
    "HeldByPod or MpsNotReady persists, drain the node instead";
constexpr std::string_view kDrainStep =
    "drain the node first, because the change waits for running pods, and a rolling restart is not "
    "enough";

std::set<std::string> IdsOf(const resources::Resource* resource) {
  std::set<std::string> ids;
  if (resource == nullptr) return ids;
  for (const resources::Device& device : resource->devices) {
    for (int n = 0; n < device.ids(); ++n) ids.insert(device.Id(n));
  }
  return ids;
}

// Of each device; 0 if they differ or are not shared.
int ReplicasOf(const resources::Resource* resource) {
  if (resource == nullptr || resource->devices.empty()) return 0;
  const int first = resource->devices.front().replicas;
  const bool alike = std::ranges::all_of(
      resource->devices, [first](const auto& device) { return device.replicas == first; });
  return alike ? first : 0;
}

std::string Count(std::size_t count, std::string_view what) {
  return fmt::format("{} {}{}", count, what, count == 1 ? "" : "s");
}

ConfigDiff::Share ShareOf(const resources::Device& device) {
  if (device.mps) return {"mps", device.mps->memory_mib, device.mps->percent};
  if (device.shared()) return {"time-slicing", device.share_limit_mib, 0};
  return {};
}

struct Offer {
  const resources::Resource* resource = nullptr;
  const resources::Device* device = nullptr;
};
using Offers = std::map<std::string, Offer>;  // by UUID

Offers OffersOf(const resources::Resources& all) {
  Offers offers;
  for (const resources::Resource& resource : all.resources) {
    for (const resources::Device& device : resource.devices)
      offers[device.uuid] = {&resource, &device};
  }
  return offers;
}

// Whether a device would wait until the resource's MPS control daemon has no clients: one that
// joins the daemon, or one that leaves it for anything but time-slicing.
bool AwaitsMpsDaemon(const resources::Resource& resource, const Offers& next) {
  return std::ranges::any_of(next, [&resource](const auto& entry) {
    const auto& [uuid, offer] = entry;
    const bool had = std::ranges::any_of(resource.devices, [&uuid](const auto& device) {
      return device.mps && device.uuid == uuid;
    });
    const bool gets = offer.device->mps && offer.resource->name == resource.name;
    const bool is_sliced = offer.device->shared() && !offer.device->mps;
    return had ? !gets && !is_sliced : gets;
  });
}

// Whether no new pod could get the device until this holder has terminated.
bool Waits(const ledger::Holder& holder, const Offer& next, bool ends_memory_shares) {
  if (holder.claim.empty() && holder.device.resource != next.resource->name) return true;
  const bool by_memory = holder.kind == ledger::ClaimedDevice::Kind::kMemory &&
                         !ends_memory_shares && !next.device->shared();
  return !ledger::IsHeldAsAdvertised(holder.kind, /*excludes_mps=*/false, *next.device, by_memory);
}

// The strategy with which each holder of a share has got it, by the UID of its claim or else of
// its pod. After an earlier change, that is not the present one.
using HeldStrategies = std::map<std::string, std::string>;

HeldStrategies StrategiesOf(const resources::PodDevices& held,
                            std::span<const ledger::ClaimedDevice> claims) {
  HeldStrategies strategies;
  for (const std::string& resource : held.ResourceNames()) {
    for (const auto& [id, pod] : held.Ids(resource)) {
      if (ledger::KindOfId(id) == ledger::ClaimedDevice::Kind::kReplica)
        strategies[pod] = held.HasPipe(resource, id) ? "mps" : "time-slicing";
    }
  }
  for (const ledger::ClaimedDevice& each : claims) {
    if (each.kind == ledger::ClaimedDevice::Kind::kReplica && each.pipe && !each.lost_pipe)
      strategies[each.claim] = each.lacks_pipe() ? "time-slicing" : "mps";
  }
  return strategies;
}

// Sets the fields about sharing.
void CompareSharing(const resources::Resource& resource, const Offers& next,
                    std::span<const ledger::Holder> holders, const HeldStrategies& strategies,
                    bool ends_memory_shares, ConfigDiff::ResourceChange& change) {
  std::set<std::string> pods;
  bool waits = false, has_mps_pods = false, has_old_shares = false;
  for (const resources::Device& device : resource.devices) {
    const auto found = next.find(device.uuid);
    const Offer offer = found == next.end() ? Offer() : found->second;
    const ConfigDiff::Share was = ShareOf(device);
    const ConfigDiff::Share share = offer.device == nullptr ? was : ShareOf(*offer.device);
    const bool stays_shared = !was.strategy.empty() && !share.strategy.empty();
    if (stays_shared && was != share && change.share.strategy.empty()) {
      change.was_share = was;
      change.share = share;
    }
    for (const ledger::Holder& holder : holders) {
      if (!holder.device.Overlaps(device.target(""))) continue;
      if (device.mps && holder.kind == ledger::ClaimedDevice::Kind::kReplica) has_mps_pods = true;
      if (offer.device == nullptr) continue;
      if (Waits(holder, offer, ends_memory_shares)) waits = true;
      const bool loses_memory_share =
          ends_memory_shares && holder.kind == ledger::ClaimedDevice::Kind::kMemory;
      if (was.strategy == share.strategy && !loses_memory_share) continue;
      const auto known = strategies.find(holder.claim.empty() ? holder.pod : holder.claim);
      const std::string& own = known == strategies.end() ? was.strategy : known->second;
      if (own == share.strategy && !loses_memory_share) continue;
      pods.insert(holder.pod);
      if (!own.empty() && !share.strategy.empty()) has_old_shares = true;
    }
  }
  change.pods_of_other_sharing = pods.size();
  if (waits || (has_mps_pods && AwaitsMpsDaemon(resource, next))) {
    change.next_step = kDrainStep;
  } else if (has_old_shares) {
    change.next_step = kRestartStep;
  }
}

std::string DescribeSize(const ConfigDiff::Share& share) {
  const std::string memory =
      share.memory_mib == 0 ? "no memory limit" : fmt::format("{} MiB", share.memory_mib);
  return share.compute_percent == 0
             ? memory
             : fmt::format("{} and {}% compute", memory, share.compute_percent);
}

std::string PodsHold(std::size_t pods, std::string_view what) {
  return fmt::format("; {} {} {}", Count(pods, "pod"), pods == 1 ? "holds" : "hold", what);
}

std::string DescribeChange(const ConfigDiff::ResourceChange& change) {
  const auto& [name, was, devices, replicas, pods, of_other_sharing, was_share, share, step] =
      change;
  const bool ends = devices == 0;
  std::string text =
      fmt::format("{} → {}{}", Count(was, "device"), devices, was == devices ? " other" : "");
  if (ends) {
    text = "removed";
  } else if (was == 0) {
    text = "new, " + Count(devices, "device");
  } else if (was == devices && (was_share != share || of_other_sharing != 0)) {
    text = Count(devices, "device");
  }
  if (replicas != 0) text += fmt::format(" ({} replicas each)", replicas);
  if (was_share.strategy != share.strategy) {
    text += share.strategy == "mps" ? "; time-slicing → MPS" : "; MPS → time-slicing";
  }
  if (DescribeSize(was_share) != DescribeSize(share)) {
    text += fmt::format("; each share: {} → {}", DescribeSize(was_share), DescribeSize(share));
  }
  // Between whole and shared devices all IDs change, so the two counts have the same pods.
  if (pods != 0 && (pods != of_other_sharing || was_share != share)) {
    text += PodsHold(pods, ends ? "its devices" : "removed devices");
  }
  if (of_other_sharing != 0) {
    text += PodsHold(of_other_sharing, "devices whose kind of sharing changes");
  }
  return text;
}

}  // namespace

std::vector<ConfigDiff::ResourceChange> ResourceChanges(
    const resources::Resources& now, const resources::Resources& next,
    const resources::PodDevices& held, std::span<const ledger::Holder> holders,
    bool ends_memory_shares, std::span<const ledger::ClaimedDevice> claims) {
  std::set<std::string> names;
  for (const auto* each : {&now, &next}) {
    for (const resources::Resource& resource : each->resources) names.insert(resource.name);
  }
  const Offers offers = OffersOf(next);
  const HeldStrategies strategies = StrategiesOf(held, claims);
  std::vector<ConfigDiff::ResourceChange> changes;
  for (const std::string& name : names) {
    const std::set<std::string> before = IdsOf(now.Find(name));
    const std::set<std::string> after = IdsOf(next.Find(name));
    std::set<std::string> pods;
    for (const auto& [id, pod] : held.Ids(name)) {
      if (before.contains(id) && !after.contains(id)) pods.insert(pod);
    }
    ConfigDiff::ResourceChange change{.name = name,
                                      .was = before.size(),
                                      .devices = after.size(),
                                      .replicas = ReplicasOf(next.Find(name)),
                                      .pods = pods.size()};
    if (const resources::Resource* resource = now.Find(name)) {
      CompareSharing(*resource, offers, holders, strategies, ends_memory_shares, change);
    }
    if (before != after || change.was_share != change.share || change.pods_of_other_sharing != 0) {
      changes.push_back(std::move(change));
    }
  }
  return changes;
}

std::string ConfigDiffText(const ConfigDiff& diff, std::string_view where) {
  std::string out;
  const auto append = std::back_inserter(out);
  for (const ConfigDiff::MigChange& gpu : diff.mig.value_or(std::vector<ConfigDiff::MigChange>())) {
    const std::string pods = OneLine(gpu.waits_for);
    fmt::format_to(append, "GPU {}: {}{}\n", gpu.index, gpu.plan,
                   pods.empty() ? "" : " (waits for " + pods + ")");
  }
  if (diff.resources) {
    for (const ConfigDiff::ResourceChange& resource : *diff.resources) {
      fmt::format_to(append, "{}: {}\n", resource.name, DescribeChange(resource));
      if (!resource.next_step.empty()) out += Wrap("  next: " + resource.next_step, 8);
    }
  } else {
    out += "the GPUs of this node are not known yet, so only settings are compared\n";
  }
  const auto text = [](const doc::Value& value) {
    const std::string shown = config::ShortText(value);
    return shown.empty() ? "none" : OneLine(shown);
  };
  for (const auto& [name, line, change] : diff.settings.entries()) {
    const std::string was = text(change.At("was"));
    const std::string now = text(change.At("value"));
    const std::string short_form = fmt::format("{}: {} → {}", name, was, now);
    constexpr std::size_t kLongest = 100;
    out += TextWidth(short_form) <= kLongest
               ? short_form + "\n"
               : name + ":\n" + Wrap("  was: " + was, 7) + Wrap("  now: " + now, 7);
  }
  return out.empty() ? fmt::format("nothing would change{}\n", where) : out;
}

}  // namespace ndp::status
