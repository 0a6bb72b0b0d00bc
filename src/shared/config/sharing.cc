#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "config/sections.h"

namespace ndp::config {
namespace {

// More would not fit into the kubelet's 4 MiB even for a single device.
constexpr std::int64_t kMaxReplicas = 100'000;
constexpr std::int64_t kMaxDeviceCount = 4096;

// timeSlicing or mps, as written.
struct SharingSection {
  struct Entry {
    Node node;
    SharedResource resource;
    std::string rename;  // empty: none
  };
  bool rename_by_default = false;
  std::optional<bool> fail_requests_greater_than_one;
  std::vector<Entry> entries;

  bool Replicates() const {
    return std::ranges::any_of(entries, [](const Entry& it) { return it.resource.replicas > 1; });
  }
};

SharedDevices ReadSharedDevices(const Node& node, const Naming& naming) {
  constexpr std::string_view kExpected =
      "all, a count of 1 or more, or a list of indices, MIG indices (1:0) or UUIDs";
  if (const auto count = node.AsInt()) {
    if (*count < 1 || *count > kMaxDeviceCount) {
      node.Fail(fmt::format("{} devices: expected a count from 1 to {}", *count, kMaxDeviceCount));
    }
    return DeviceCount{static_cast<int>(*count)};
  }
  if (node.value().AsString() == "all") return AllDevices{};
  if (!node.value().is_list()) node.FailType(kExpected);
  if (naming.on && node.value().items().empty()) {
    node.Fail(fmt::format("empty: expected {}", kExpected));
  }
  DeviceList list;
  for (const Node& item : node.Items()) {
    const std::string text = item.NumberText();
    const auto condition = ParseCondition(text);
    if (!condition || std::holds_alternative<NamePattern>(*condition)) {
      item.Fail(
          fmt::format("\"{}\" is not a device: expected an index such as 0, a MIG index such "
                      "as 1:0, a UUID (GPU-… or MIG-…) or a PCI address such as 0000:07:00.0",
                      text));
    }
    list.devices.push_back(
        {.where = item.where(), .conditions = {condition.value_or(NamePattern{})}});
  }
  return list;
}

SharingSection::Entry ReadSharingEntry(const Node& node, const Naming& naming) {
  const Node name = node.At("name");
  const Node replicas = node.At("replicas");
  const Node rename = node.At("rename");
  const Node devices = node.At("devices");
  if (!name.set()) node.Fail("has no name: expected the resource, e.g. name: nvidia.com/gpu");
  if (!replicas.set()) node.Fail("has no replicas: expected a number of 1 or more");
  const std::int64_t count = replicas.Int();
  if (count < 1 || count > kMaxReplicas) {
    replicas.Fail(fmt::format("{} replicas: expected a number from 1 (not shared) to {}", count,
                              kMaxReplicas));
  }
  return {.node = node,
          .resource = {.where = node.where(),
                       .name = CheckResourceName(name, name.Text()),
                       .devices = devices.set() ? ReadSharedDevices(devices, naming) : AllDevices{},
                       .devices_where = devices.set() ? devices.where() : node.where(),
                       .replicas = static_cast<int>(count)},
          .rename = rename.set() ? CheckResourceName(rename, rename.Text()) : ""};
}

// Only sharing.mps has computeLimit.
void ReadLimits(const Node& node, SharedResource& resource) {
  if (const Node memory = node.At("memoryLimit"); memory.set()) {
    resource.memory_limit = ParseMemory(memory.NumberText());
    if (!resource.memory_limit) {
      memory.Fail(fmt::format("\"{}\" is not a valid memory size: expected e.g. 10Gi",
                              memory.NumberText()));
    }
  }
  if (const Node compute = node.At("computeLimit"); compute.set()) {
    const std::int64_t percent = compute.Int();
    if (percent < 1 || percent > 100) {
      compute.Fail(fmt::format("{}: expected a percentage from 1 to 100", percent));
    }
    resource.compute_limit = static_cast<int>(percent);
  }
}

SharingSection ReadSharingSection(const Node& node, const Naming& naming) {
  SharingSection out;
  if (const Node rename = node.At("renameByDefault"); rename.set()) {
    out.rename_by_default = rename.Bool();
  }
  if (const Node fail = node.At("failRequestsGreaterThanOne"); fail.set()) {
    out.fail_requests_greater_than_one = fail.Bool();
  }
  for (const Node& item : node.At("resources").Items()) {
    out.entries.push_back(ReadSharingEntry(item, naming));
    ReadLimits(item, out.entries.back().resource);
  }
  return out;
}

// With naming, several entries may be about one resource if they do not contradict each other.
// `listed` has the devices that earlier entries list.
void CheckAgainst(const std::vector<SharedResource>& earlier, const Node& node,
                  const SharedResource& entry, std::map<std::string, Location>& listed) {
  if (const auto* list = std::get_if<DeviceList>(&entry.devices)) {
    for (const DeviceSelector& device : list->devices) {
      const auto [same, fresh] = listed.emplace(device.Text(), device.where);
      if (!fresh) {
        node.FailBoth(
            same->second, device.where,
            fmt::format("both name device {}: a device may be in one entry only", device.Text()));
      }
    }
  }
  for (const SharedResource& other : earlier) {
    const SharedDevices all = AllDevices{};
    if (other.name == entry.name && other.devices == all && entry.devices == all) {
      return node.FailBoth(
          other.where, entry.where,
          fmt::format("both take all devices of {}: expected one entry, or `devices` in "
                      "each",
                      entry.name));
    }
    if (other.offered_as == entry.offered_as && other.replicas != entry.replicas) {
      return node.FailBoth(
          other.where, entry.where,
          fmt::format("give {} different numbers of replicas ({} and {}): expected one "
                      "number, or different names",
                      entry.offered_as, other.replicas, entry.replicas));
    }
    if (other.offered_as == entry.offered_as &&
        (other.memory_limit != entry.memory_limit || other.compute_limit != entry.compute_limit)) {
      return node.FailBoth(
          other.where, entry.where,
          fmt::format("give {} different limits: expected the same, or different names",
                      entry.offered_as));
    }
  }
}

// Without naming, NVIDIA's plugin gives a resource the largest number of all its entries.
void Merge(std::vector<SharedResource>& resources, const SharedResource& entry,
           std::vector<std::string>& warnings) {
  const auto same = std::ranges::find(resources, entry.name, &SharedResource::name);
  if (same == resources.end()) return resources.push_back(entry);
  const bool limits_differ = entry.memory_limit != same->memory_limit;
  if (entry.replicas > same->replicas) {
    const Location first = same->where;
    *same = entry;
    same->where = first;
  }
  warnings.push_back(fmt::format("{} and {} both share {}: all its devices get {} replicas",
                                 same->where.Text(), entry.where.Text(), same->name,
                                 same->replicas));
  if (!limits_differ) return;
  warnings.back() += same->memory_limit
                         ? fmt::format(" and a memoryLimit of {}Mi", *same->memory_limit >> 20)
                         : " and no memoryLimit";
}

// What the section says, with the names under which the resources are offered.
Sharing Resolve(const SharingSection& section, SharingStrategy strategy, Naming& naming,
                std::vector<std::string>& warnings) {
  Sharing out{.fail_requests_greater_than_one = section.fail_requests_greater_than_one.value_or(
                  strategy == SharingStrategy::kMps)};
  if (section.Replicates()) out.strategy = strategy;
  std::map<std::string, Location> listed;
  for (const auto& [node, resource, rename] : section.entries) {
    SharedResource entry = resource;
    entry.offered_as = entry.name;
    if (entry.memory_limit && entry.replicas == 1) {
      warnings.push_back(fmt::format("{} is ignored: only shares have a limit, and replicas is 1",
                                     node.At("memoryLimit").where().Text()));
    }
    if (naming.on && !rename.empty()) {
      entry.offered_as = rename;
    } else if (section.rename_by_default && entry.replicas > 1) {
      entry.offered_as = CheckResourceName(node, entry.name + ".shared");
    }
    if (naming.on) {
      CheckAgainst(out.resources, node, entry, listed);
      out.resources.push_back(std::move(entry));
      continue;
    }
    if (!rename.empty()) {
      naming.ignored.push_back(fmt::format("{}: {}", node.At("rename").where().Text(), rename));
    }
    if (std::exchange(entry.devices, AllDevices{}) != SharedDevices(AllDevices{})) {
      naming.ignored.push_back(entry.devices_where.Text());
    }
    Merge(out.resources, entry, warnings);
  }
  return out;
}

}  // namespace

Sharing ReadSharing(const Node& section, Naming& naming, std::vector<std::string>& warnings) {
  const SharingSection time_slicing = ReadSharingSection(section.At("timeSlicing"), naming);
  const SharingSection mps = ReadSharingSection(section.At("mps"), naming);
  if (!mps.Replicates()) {
    return Resolve(time_slicing, SharingStrategy::kTimeSlicing, naming, warnings);
  }
  Sharing out = Resolve(mps, SharingStrategy::kMps, naming, warnings);
  if (!time_slicing.Replicates()) return out;
  Sharing fallback = Resolve(time_slicing, SharingStrategy::kTimeSlicing, naming, warnings);
  std::erase_if(fallback.resources, [&](const SharedResource& entry) {
    if (std::ranges::find(out.resources, entry.name, &SharedResource::name) !=
        out.resources.end()) {
      return false;
    }
    warnings.push_back(fmt::format("{} is ignored: {} is used, and it does not share {}",
                                   entry.where.Text(), section.At("mps").where().Text(),
                                   entry.name));
    return true;
  });
  if (!fallback.resources.empty()) out.fallback.push_back(std::move(fallback));
  return out;
}

}  // namespace ndp::config
