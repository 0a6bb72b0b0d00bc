#include "status/gpu_words.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <map>
#include <utility>

#include "base/ids.h"
#include "base/quantity.h"
#include "base/text.h"
#include "status/summary.h"

namespace ndp::status {
namespace {

std::string ShortResource(const std::string& resource) {
  constexpr std::string_view kDomain = "nvidia.com/";
  return resource.substr(resource.starts_with(kDomain) ? kDomain.size() : 0);
}

bool HasOnGpu(const NodeReport& node, const Reason& reason, const GpuReport& gpu) {
  return std::ranges::any_of(node.conditions, [&](const Condition& each) {
    return each.reason == reason && each.target.Overlaps({.gpu = gpu.uuid});
  });
}

// It works, or would work without its fence, but worse than it should.
bool ShowsAsDegraded(const GpuReport& gpu) {
  return gpu.degraded && (gpu.state == GpuState::kAvailable || gpu.state == GpuState::kFenced);
}

// " (Xid48, fenced)"
std::string StateDetails(const GpuReport& gpu, bool with_reason) {
  std::vector<std::string> details;
  const bool says_why = gpu.state == GpuState::kUnreadable || gpu.state == GpuState::kFenced;
  if ((with_reason || gpu.state == GpuState::kUnhealthy) && !says_why && !gpu.reason.empty()) {
    details.push_back(gpu.reason);
  }
  const bool says_fenced = gpu.state == GpuState::kFenced && !gpu.degraded;
  if (gpu.fenced && !says_fenced) details.emplace_back("fenced");
  return details.empty() ? "" : " (" + Join(details, ", ") + ")";
}

}  // namespace

std::vector<GpuReport> AllGpus(const NodeReport& node) {
  std::vector<GpuReport> gpus = node.gpus;
  for (const auto& [index, reason] : node.unreadable_gpus) {
    const auto at = std::ranges::lower_bound(gpus, index, {}, &GpuReport::index);
    if (at != gpus.end() && at->index == index) continue;  // it was readable before
    gpus.insert(at, {.index = index,
                     .health = report::Health::kUnhealthy,
                     .state = GpuState::kUnreadable,
                     .reason = reason});
  }
  return gpus;
}

std::string GpuName(const NodeReport& node, unsigned index, std::string_view uuid) {
  const auto gpu = std::ranges::find(node.gpus, uuid, &GpuReport::uuid);
  const bool unique =
      gpu == node.gpus.end() || std::ranges::count(node.gpus, index, &GpuReport::index) <= 1;
  return unique ? fmt::to_string(index) : fmt::format("{} ({})", index, gpu->pci_bus_id);
}

std::vector<std::string> UnlistedGpus(const NodeReport& node) {
  std::vector<std::string> addresses;
  for (const Condition& condition : node.conditions) {
    const std::string& gpu = condition.target.gpu;
    if (condition.reason == Reason::kGpuMissing && NormalizePciBusId(gpu)) addresses.push_back(gpu);
  }
  return addresses;
}

std::string GpusText(const std::vector<std::string>& names) {
  if (names.empty()) return "";
  return (names.size() > 1 ? "GPUs " : "GPU ") + Join(names, ", ");
}

std::string ShortModel(const GpuReport& gpu) {
  std::string model = gpu.name;
  for (const std::string_view maker : {"NVIDIA ", "Tesla "}) {
    if (model.starts_with(maker)) model.erase(0, maker.size());
  }
  return model;
}

std::vector<std::string> ModelsOf(const NodeReport& node) {
  std::map<std::string, int> counts;
  for (const GpuReport& gpu : node.gpus) ++counts[ShortModel(gpu)];
  std::vector<std::string> models;
  for (const auto& [model, count] : counts) {
    if (!model.empty()) models.push_back(fmt::format("{} × {}", count, model));
  }
  return models;
}

std::string StateWords(const GpuReport& gpu, bool with_reason) {
  std::string_view words = report::InfoOf(gpu.state).text;
  // People read the headline's word. JSON keeps the released "available".
  if (gpu.state == GpuState::kAvailable) words = "healthy";
  if (gpu.state == GpuState::kPartlyAvailable) words = "partly healthy";
  if (gpu.state == GpuState::kNotOffered) words = "not advertised";
  if (gpu.state == GpuState::kWaitingForPod) words = "waiting for a pod";
  if (ShowsAsDegraded(gpu)) words = "degraded";
  return std::string(words) + StateDetails(gpu, with_reason);
}

std::string Predicate(const GpuReport& gpu, bool several, bool with_reason) {
  const std::string_view plural = report::InfoOf(gpu.state).plural;
  if (plural.empty()) return (several ? "are " : "is ") + StateWords(gpu, with_reason);
  return several ? std::string(plural) + StateDetails(gpu, with_reason)
                 : StateWords(gpu, with_reason);
}

Tone ToneOf(const GpuReport& gpu) {
  return ShowsAsDegraded(gpu) ? Tone::kWarn : report::InfoOf(gpu.state).tone;
}

std::string PodsText(const GpuReport& gpu, const std::vector<std::string>& pods,
                     std::string_view if_free) {
  if (!pods.empty()) return Join(pods, ", ");
  return std::string(gpu.occupancy == report::Occupancy::kUnknown ? "not known" : if_free);
}

std::string OfferedText(const GpuReport& gpu) {
  std::vector<std::string> parts;
  parts.reserve(gpu.offered.size());
  for (const auto& [resource, count] : gpu.offered) {
    parts.push_back(fmt::format("{} × {}", count, ShortResource(resource)));
  }
  return Join(parts, ", ");
}

std::string InstanceProfile(const report::MigReport& mig) {
  const std::size_t compute = mig.profile.find("c.");
  return mig.profile.substr(compute == std::string::npos ? 0 : compute + 2);
}

bool IsSharedByMemory(const GpuReport& gpu) {
  return gpu.memory_shares || std::ranges::any_of(gpu.claim_memory, [&](const auto& claim) {
           return claim.memory_mib < gpu.memory_mib;
         });
}

std::string AmountText(std::uint64_t mib) {
  if (mib < 1024 || mib % 512 == 0) return MibText(mib);
  // Rounded down, so that a claim for what is shown as free fits.
  return fmt::format("{}.{} GiB", mib >> 10, mib % 1024 * 10 / 1024);
}

std::string SharingText(const NodeReport& node, const GpuReport& gpu) {
  std::vector<std::string> parts;
  for (const report::SharingReport& sharing : gpu.sharing) {
    const bool mps = sharing.strategy == "mps";
    std::vector<std::string> limits;
    if (sharing.memory_limit_mib) limits.push_back(MibText(*sharing.memory_limit_mib));
    if (sharing.compute_percent) {
      limits.push_back(fmt::format("{}% compute", *sharing.compute_percent));
    }
    std::string text = gpu.offered.size() > 1 ? ShortResource(sharing.resource) + ": " : "";
    text += fmt::format("{} shares, {}", sharing.replicas, mps ? "MPS" : sharing.strategy);
    if (!limits.empty()) {
      text += ", " + Join(limits, " and ") + " each";
      if (!mps && HasOnGpu(node, Reason::kMemoryLimitNotEnforced, gpu)) text += " (not enforced)";
      if (mps && HasOnGpu(node, Reason::kMpsLimitRefused, gpu)) text += " (a limit is refused)";
    }
    parts.push_back(std::move(text));
  }
  if (IsSharedByMemory(gpu) && HasOnGpu(node, Reason::kHeldByPod, gpu)) {
    parts.emplace_back("by memory");  // no claim can get the rest, and its size may not be known
  } else if (IsSharedByMemory(gpu)) {
    std::uint64_t free = gpu.memory_mib.value_or(0);
    for (const auto& claim : gpu.claim_memory) free -= std::min(free, claim.memory_mib);
    const bool counted = gpu.memory_shares == report::MemoryShares::kCounted;
    parts.push_back(fmt::format("by memory, {} unclaimed{}", AmountText(free),
                                counted ? " (not enforced)" : ""));
  }
  return Join(parts, "; ");
}

std::string Ago(const NodeReport& node, const std::string& then) {
  const auto now = ParseWallTime(node.time);
  const auto from = ParseWallTime(then);
  if (!now || !from) return then;
  constexpr std::pair<int, std::string_view> kUnits[] = {
      {86400, "days"}, {3600, "hours"}, {60, "minutes"}, {1, "seconds"}};
  for (const auto& [seconds, unit] : kUnits) {
    const auto count = (std::chrono::floor<std::chrono::seconds>(*now) -
                        std::chrono::floor<std::chrono::seconds>(*from))
                           .count() /
                       seconds;
    if (count >= 2) return fmt::format("{} {} ago", count, unit);
  }
  return "just now";
}

Result<GpuReport> FindGpu(const NodeReport& node, std::string_view name) {
  const auto number = ParseGpuIndex(name);
  const std::string wanted = number ? fmt::to_string(*number) : std::string(name);
  const std::string pci = NormalizePciBusId(name).value_or("none");
  const auto has_uuid = [name](const auto& device) { return device.uuid == name; };
  std::vector<std::string> indices;
  for (const GpuReport& gpu : AllGpus(node)) {
    indices.push_back(GpuName(node, gpu.index, gpu.uuid));
    if (indices.back() == wanted || has_uuid(gpu) || gpu.pci_bus_id == pci ||
        std::ranges::any_of(gpu.mig_devices, has_uuid)) {
      return gpu;
    }
  }
  if (indices.empty()) return Error(Code::kNotFound, Summary(node));
  for (const std::string& index : indices) {
    if (!index.starts_with(wanted + " ")) continue;
    return Error(
        Code::kInvalidArgument,
        fmt::format("several GPUs have this index; give a PCI address: {}", Join(indices, ", ")));
  }
  return Error(Code::kNotFound,
               fmt::format("no GPU '{}'; give a UUID, a PCI address or one of these indices: {}",
                           name, Join(indices, ", ")));
}

}  // namespace ndp::status
