#include "resources/sharing.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <map>
#include <utility>
#include <variant>

#include "base/text.h"

namespace ndp::resources {
namespace {

using config::SharedResource;
using Entries = std::vector<const SharedResource*>;

// By its index, its UUID or the PCI address of its GPU.
bool Names(const config::DeviceSelector& selector, const Device& device,
           const inventory::MachineState& machine) {
  const std::string name = selector.Text();
  const inventory::Gpu* gpu = machine.FindUuid(device.gpu_uuid);
  if (gpu == nullptr) return name == device.index || name == device.uuid;
  // "3", or "3:1" for a MIG device.
  const std::size_t slot = std::min(device.index.find(':'), device.index.size());
  const std::string index = std::to_string(gpu->configured_index()) + device.index.substr(slot);
  return name == index || name == device.uuid || name == gpu->pci_bus_id;
}

std::string Describe(const std::vector<Device>& devices) {
  std::vector<std::string> texts;
  for (const Device& device : devices) {
    texts.push_back(fmt::format("{} ({})", device.index, device.uuid));
  }
  return fmt::format("{}", fmt::join(texts, ", "));
}

// How many clients MPS allows on a GPU.
int MostMpsClients(const inventory::Gpu& gpu, const inventory::MachineState& machine) {
  if (gpu.before_volta()) return 16;
  const auto driver = ParseUnsigned(Split(machine.driver.driver_version, '.').front());
  return driver.value_or(0) < 590 ? 48 : 60;
}

// On Hopper, cuBLAS before CUDA 13.5 silently computes wrong products in an MPS client that has
// only some of the multiprocessors (NVIDIA's issue 6862950). Which limits are safe depends on the
// model, and each image has its own cuBLAS.
bool NeedsAllUnits(const inventory::Gpu& gpu) { return gpu.compute_capability == std::pair(9, 0); }

// 0 if it is not known, and before Volta, where MPS has no limits.
int Multiprocessors(const inventory::Gpu& gpu) {
  if (!gpu.cores || !gpu.compute_capability || gpu.before_volta()) return 0;
  return static_cast<int>(*gpu.cores) / (*gpu.compute_capability <= std::pair(8, 0) ? 64 : 128);
}

// Why CUDA probably cannot start in this share; empty if it can. Users found that it fails below
// 20 % of an A16 and 5 % of a T4, which is two multiprocessors of each.
std::string WhyTooSmall(const MpsShare& share, const inventory::Gpu& gpu) {
  constexpr int kLeastPercentOfOne = 200;
  constexpr std::uint64_t kLeastMib = 256;  // an estimate for a CUDA context
  if (const int all = Multiprocessors(gpu); all > 0 && all * share.percent < kLeastPercentOfOne) {
    return fmt::format("{} % of its {} multiprocessors, and CUDA needs about {} %", share.percent,
                       all, (kLeastPercentOfOne + all - 1) / all);
  }
  if (share.memory_mib == 0 || share.memory_mib >= kLeastMib || gpu.before_volta()) return "";
  return fmt::format("{}Mi of memory, and CUDA needs about {}Mi", share.memory_mib, kLeastMib);
}

class Sharer {
 public:
  Sharer(const config::Sharing& sharing, const inventory::MachineState& machine,
         const BuildContext& context, Resources& out)
      : sharing_(sharing), machine_(machine), context_(context), out_(out) {}

  Status Share(DevicesByResource offered) {
    for (const SharedResource& entry : sharing_.resources) {
      if (offered.empty() || offered.contains(entry.name)) continue;
      std::vector<std::string> names;
      for (const auto& [name, devices] : offered) names.push_back(name);
      out_.conditions.push_back(
          {.target = {.resource = entry.name},
           .reason = Reason::kNothingToShare,
           .message = fmt::format("{}: this node has no {}; it has {}", entry.where.Text(),
                                  entry.name, fmt::join(names, ", "))});
    }
    for (auto& [name, devices] : offered) {
      const config::Sharing* sharing = &sharing_;
      NDP_TRY(Entries owners, FindOwners(sharing_, name, devices));
      if (const config::Sharing* fallback = FallbackFor(name, devices, owners)) {
        sharing = fallback;
        NDP_TRY(owners, FindOwners(*fallback, name, devices));
      }
      for (std::size_t i = 0; i < devices.size(); ++i) {
        Add(name, std::move(devices[i]), owners[i], *sharing);
      }
    }
    for (auto& [name, resource] : resources_) {
      if (resource.sharing == config::SharingStrategy::kMps) NDP_TRY(CheckMps(resource));
      NDP_TRY(FitList(resource));
      out_.resources.push_back(std::move(resource));
    }
    return {};
  }

 private:
  Status Complain(bool refuse, Condition condition) {
    if (refuse) return Error(Code::kInvalidArgument, std::move(condition.message));
    out_.conditions.push_back(std::move(condition));
    return {};
  }

  // If a GPU cannot be read, it may be the one that an entry names.
  bool refuse_unknown() const {
    return context_.loading && !context_.devices_change && machine_.unreadable.empty();
  }

  // Why MPS cannot share this device among so many clients; empty if it can.
  std::string WhyNoMps(const Device& device, int clients) const {
    if (machine_.platform != inventory::Platform::kNvml) return "MPS needs NVML";
    if (device.mig()) return "MPS does not share MIG devices";
    const inventory::Gpu* gpu = machine_.FindUuid(device.gpu_uuid);
    if (gpu == nullptr) return "";
    if (gpu->mig_enabled()) return "it is in MIG mode";
    const int most = MostMpsClients(*gpu, machine_);
    return clients <= most ? "" : fmt::format("MPS allows {} clients on it, not {}", most, clients);
  }

  // Time-slicing, if it is configured for this resource too and MPS cannot share one of its
  // devices. It is for all of them, because a pod cannot choose between devices under one name.
  const config::Sharing* FallbackFor(const std::string& resource,
                                     const std::vector<Device>& devices, const Entries& owners) {
    if (sharing_.fallback.empty()) return nullptr;
    const config::Sharing& fallback = sharing_.fallback.front();
    const auto entry = std::ranges::find(fallback.resources, resource, &SharedResource::name);
    if (entry == fallback.resources.end()) return nullptr;
    for (std::size_t i = 0; i < devices.size(); ++i) {
      if (owners[i] == nullptr || owners[i]->replicas < 2) continue;
      const std::string why = context_.mps_installed ? WhyNoMps(devices[i], owners[i]->replicas)
                                                     : "nvidia-cuda-mps-control is not installed";
      if (why.empty()) continue;
      out_.conditions.push_back(
          {.target = {.resource = entry->offered_as},
           .reason = Reason::kMpsFallback,
           .message = fmt::format("{} is shared by time-slicing ({}), because MPS cannot share {}: "
                                  "{}",
                                  resource, entry->where.Text(), devices[i].index, why),
           .next_step = context_.mps_installed ? ""
                                               : "to use MPS, install it, drain the node and "
                                                 "delete the pod of mps-control-daemon"});
      return &fallback;
    }
    return nullptr;
  }

  // The entry that each device goes to, or null.
  Result<Entries> FindOwners(const config::Sharing& sharing, const std::string& resource,
                             const std::vector<Device>& devices) {
    Entries entries;
    for (const SharedResource& entry : sharing.resources) {
      if (entry.name == resource) entries.push_back(&entry);
    }
    // Lists, then counts, then `all`.
    std::ranges::stable_sort(entries, std::greater(),
                             [](const SharedResource* entry) { return entry->devices.index(); });
    Entries owners(devices.size(), nullptr);
    for (const SharedResource* entry : entries) {
      if (const auto* list = std::get_if<config::DeviceList>(&entry->devices)) {
        for (const config::DeviceSelector& selector : list->devices) {
          NDP_TRY(GiveNamed(selector, *entry, devices, owners));
        }
        continue;
      }
      const auto* count = std::get_if<config::DeviceCount>(&entry->devices);
      const int wanted = count != nullptr ? count->count : static_cast<int>(devices.size());
      int given = 0;
      for (const SharedResource*& owner : owners) {
        if (owner != nullptr || given == wanted) continue;
        owner = entry;
        ++given;
      }
      if (count == nullptr || given == wanted) continue;
      NDP_TRY(
          Complain(refuse_unknown(),
                   {.target = {.resource = resource},
                    .reason = Reason::kTooFewDevices,
                    .message = fmt::format("{}: {} devices of {}, but at most {} are available",
                                           entry->devices_where.Text(), wanted, resource, given)}));
    }
    return owners;
  }

  Status GiveNamed(const config::DeviceSelector& selector, const SharedResource& entry,
                   const std::vector<Device>& devices, Entries& owners) {
    bool found = false;
    for (std::size_t i = 0; i < devices.size(); ++i) {
      if (!Names(selector, devices[i], machine_)) continue;
      found = true;
      if (owners[i] == nullptr) owners[i] = &entry;
      if (owners[i] == &entry) continue;
      NDP_TRY(Complain(
          context_.loading,
          {.target = devices[i].target(""),
           .reason = Reason::kSharedTwice,
           .message = fmt::format(
               "{} and {} both name device {} ({}); a device may be in one entry only",
               owners[i]->where.Text(), entry.where.Text(), devices[i].index, devices[i].uuid)}));
    }
    if (found) return {};
    return Complain(refuse_unknown(), {.target = {.resource = entry.name},
                                       .reason = Reason::kUnknownDevice,
                                       .message = fmt::format("{}: {} has no device {}; it has {}",
                                                              selector.where.Text(), entry.name,
                                                              selector.Text(), Describe(devices))});
  }

  MpsShare ShareOf(const Device& device, const SharedResource& entry) const {
    const inventory::Gpu* gpu = machine_.FindUuid(device.gpu_uuid);
    const std::uint64_t memory = gpu != nullptr ? gpu->memory_bytes.value_or(0) : 0;
    const auto replicas = static_cast<std::uint64_t>(entry.replicas);
    return {.memory_mib = entry.memory_limit.value_or(memory / replicas) >> 20,
            .percent = entry.compute_limit.value_or(100 / entry.replicas),
            .percent_is_configured = entry.compute_limit.has_value(),
            .needs_all_units = gpu != nullptr && NeedsAllUnits(*gpu)};
  }

  void Add(const std::string& name, Device device, const SharedResource* entry,
           const config::Sharing& sharing) {
    const std::string& offered_as = entry != nullptr ? entry->offered_as : name;
    Resource& resource = resources_[offered_as];
    resource.name = offered_as;
    if (entry != nullptr && entry->replicas > 1) {
      device.replicas = entry->replicas;
      resource.sharing = sharing.strategy;
      CheckMemoryLimit(*entry, device);
      resource.fail_requests_greater_than_one = sharing.fail_requests_greater_than_one;
      if (sharing.strategy == config::SharingStrategy::kMps) {
        AddMps(*entry, device);
      } else {
        device.share_limit_mib = entry->memory_limit.value_or(0) >> 20;
      }
    }
    resource.devices.push_back(std::move(device));
  }

  void CheckMemoryLimit(const SharedResource& entry, const Device& device) {
    const inventory::Gpu* gpu = machine_.FindUuid(device.gpu_uuid);
    if (gpu == nullptr || !gpu->memory_bytes || entry.memory_limit <= gpu->memory_bytes) return;
    const Condition condition{
        .target = {.resource = entry.offered_as},
        .reason = Reason::kConfigWarning,
        .message = fmt::format(
            "{}: a memoryLimit of {}Mi has no effect, because the {} has only {}Mi",
            entry.where.Text(), *entry.memory_limit >> 20, gpu->model(), *gpu->memory_bytes >> 20),
        .next_step = "give the limit of one share"};
    if (std::ranges::count(out_.conditions, condition) == 0) out_.conditions.push_back(condition);
  }

  void CheckShareSize(const SharedResource& entry, const Device& device, const MpsShare& share) {
    const inventory::Gpu* gpu = machine_.FindUuid(device.gpu_uuid);
    const std::string why = gpu != nullptr ? WhyTooSmall(share, *gpu) : "";
    if (why.empty()) return;
    out_.conditions.push_back(
        {.target = device.target(entry.offered_as),
         .reason = Reason::kMpsShareTooSmall,
         .message = fmt::format("{}: a share of the {} is probably too small to run: it has {}",
                                entry.where.Text(), gpu->model(), why),
         .next_step = "use fewer replicas, or raise computeLimit or memoryLimit"});
  }

  // A daemon has one compute limit for all its GPUs, so one Hopper GPU decides for the resource.
  void AdjustComputeLimit(Resource& resource) {
    const auto hopper = std::ranges::find_if(resource.devices, [](const Device& device) {
      return device.mps && device.mps->needs_all_units;
    });
    if (hopper == resource.devices.end()) return;
    const SharedResource& entry = *mps_entries_.at(hopper->uuid);
    const int percent = entry.compute_limit.value_or(100);
    for (Device& device : resource.devices) {
      if (device.mps) device.mps->percent = percent;
    }
    if (percent == 100) return;
    out_.conditions.push_back(
        {.target = {.resource = resource.name},
         .reason = Reason::kConfigWarning,
         .message =
             fmt::format("{}: with a computeLimit of {} on the {}, cuBLAS from CUDA 12.6 to "
                         "13.4 can compute wrong results without an error",
                         entry.where.Text(), percent, machine_.FindUuid(hopper->gpu_uuid)->model()),
         .next_step =
             "set computeLimit to 100 and recreate the pods that use MPS, unless all their "
             "images have CUDA 13.5 or later"});
  }

  void AddMps(const SharedResource& entry, Device& device) {
    const std::string why = WhyNoMps(device, entry.replicas);
    if (why.empty()) {
      device.mps = ShareOf(device, entry);
      mps_entries_[device.uuid] = &entry;
      return;
    }
    out_.conditions.push_back(
        {.target = device.target(""),
         .reason = Reason::kMpsUnsupported,
         .message =
             fmt::format("{}: GPU {} cannot be shared: {}", entry.where.Text(), device.index, why),
         .next_step =
             "also list the resource under sharing.timeSlicing, which is then used instead",
         .blocks = true});
  }

  // An entry that shares devices under this name. All of them have the same number of replicas.
  const SharedResource& EntryOf(const Resource& resource) const {
    const auto& entries = resource.sharing == sharing_.strategy
                              ? sharing_.resources
                              : sharing_.fallback.front().resources;
    return *std::ranges::find_if(entries, [&](const SharedResource& entry) {
      return entry.offered_as == resource.name && entry.replicas > 1;
    });
  }

  // An MPS client looks up its limit by its own number for the GPU, which is 0 in every pod.
  void CheckEqualLimits(const Resource& resource) {
    std::vector<std::uint64_t> limits;
    for (const Device& device : resource.devices) {
      const inventory::Gpu* gpu = machine_.FindUuid(device.gpu_uuid);
      if (gpu == nullptr || !gpu->present || gpu->before_volta()) continue;
      if (device.mps && device.mps->memory_mib > 0) limits.push_back(device.mps->memory_mib);
    }
    if (limits.empty()) return;
    const auto [least, most] = std::ranges::minmax(limits);
    if (most - least <= least / 10) return;
    out_.conditions.push_back(
        {.target = {.resource = resource.name},
         .reason = Reason::kMpsLimitsDiffer,
         .message = fmt::format("{}: the memory limits of {} range from {}Mi to {}Mi, but MPS "
                                "gives all pods the limit of the first GPU, {}Mi",
                                EntryOf(resource).where.Text(), resource.name, least, most,
                                limits.front()),
         .next_step = "set one memoryLimit that fits all these GPUs, or use `rename` to give each "
                      "kind of GPU its own resource"});
  }

  // Every container with a device of an MPS resource gets access to its daemon, so the daemon must
  // serve all of them.
  Status CheckMps(Resource& resource) {
    AdjustComputeLimit(resource);
    for (const Device& device : resource.devices) {
      if (device.mps) CheckShareSize(*mps_entries_.at(device.uuid), device, *device.mps);
    }
    CheckEqualLimits(resource);
    // Limits are for each GPU. So two shares are worth twice as much only on the same one.
    if (!resource.fail_requests_greater_than_one && resource.devices.size() > 1) {
      resource.fail_requests_greater_than_one = true;
      out_.conditions.push_back(
          {.target = {.resource = resource.name},
           .reason = Reason::kMpsOneShare,
           .message =
               fmt::format("{}: a container can have only one share of {}, because its "
                           "shares are on {} GPUs",
                           EntryOf(resource).where.Text(), resource.name, resource.devices.size()),
           .next_step = "set failRequestsGreaterThanOne to true, or use `rename` to give each GPU "
                        "a name of its own"});
    }
    for (const Device& device : resource.devices) {
      if (device.shared()) continue;
      NDP_TRY(Complain(
          context_.loading,
          {.target = device.target(""),
           .reason = Reason::kNotSharedByMps,
           .message = fmt::format("{}: {} would have devices with MPS and without MPS ({}); share "
                                  "all its devices, or use `rename`",
                                  EntryOf(resource).where.Text(), resource.name, device.index),
           .blocks = true}));
    }
    return {};
  }

  // If the list is too long, the kubelet ends the stream, and then no device of the resource can be
  // used. So leave some out, first those that were not offered before.
  Status FitList(Resource& resource) {
    const std::size_t bytes = resource.list_bytes();
    if (bytes <= kMaxListBytes || resource.sharing == config::SharingStrategy::kNone) return {};
    const SharedResource& entry = EntryOf(resource);
    const std::string message = fmt::format(
        "{}: with {} replicas the device list of {} takes {} bytes, and the kubelet accepts at "
        "most {}; use fewer replicas",
        entry.where.Text(), entry.replicas, resource.name, bytes, kMaxListBytes);
    NDP_TRY(Complain(context_.loading, {.target = {.resource = resource.name},
                                        .reason = Reason::kListTooLong,
                                        .message = message}));
    const Resource* former = context_.former ? context_.former->Find(resource.name) : nullptr;
    std::ranges::stable_partition(resource.devices, [&](const Device& device) {
      return former != nullptr && std::ranges::find(former->devices, device.uuid, &Device::uuid) !=
                                      former->devices.end();
    });
    while (resource.list_bytes() > kMaxListBytes) {
      const Device& last = resource.devices.back();
      out_.not_offered.push_back({last.index, last.uuid, message});
      resource.devices.pop_back();
    }
    return {};
  }

  const config::Sharing& sharing_;
  const inventory::MachineState& machine_;
  const BuildContext& context_;
  Resources& out_;
  std::map<std::string, Resource> resources_;
  std::map<std::string, const SharedResource*> mps_entries_;  // by the UUID of a device
};

}  // namespace

Status ShareDevices(const config::Sharing& sharing, const inventory::MachineState& machine,
                    const BuildContext& context, DevicesByResource offered, Resources& out) {
  return Sharer(sharing, machine, context, out).Share(std::move(offered));
}

}  // namespace ndp::resources
