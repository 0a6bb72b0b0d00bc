#include "kubectl/top/top_memory.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/quantity.h"
#include "base/text.h"
#include "kubectl/fleet.h"

namespace ndp::kubectl {
namespace {

bool IsShare(const report::ClaimMemoryReport& claim, const report::GpuReport& gpu) {
  return claim.memory_mib < gpu.memory_mib.value_or(0);
}

}  // namespace

std::uint64_t ShareOf(const doc::Value& pod, const report::GpuReport& gpu) {
  std::uint64_t mib = 0;
  for (const report::ClaimMemoryReport& claim : gpu.claim_memory) {
    if (IsShare(claim, gpu) && IsAmong(pod, claim.pods)) mib += claim.memory_mib;
  }
  return mib;
}

void SharedGpus::Add(const std::string& node, const report::NodeReport& said) {
  const auto is_own = [this](const std::string& name) {
    return name_space_.empty() || name.starts_with(name_space_ + "/");
  };
  for (const report::GpuReport& gpu : said.gpus) {
    const auto is_share = [&gpu](const auto& claim) { return IsShare(claim, gpu); };
    if (!gpu.memory_shares && std::ranges::none_of(gpu.claim_memory, is_share)) continue;
    const std::uint64_t all = gpu.memory_mib.value_or(0);
    Gpu shared{.node = node,
               .index = gpu.index,
               .memory_mib = all,
               .free_mib = all,
               .shares = gpu.memory_shares};
    for (report::ClaimMemoryReport claim : gpu.claim_memory) {
      shared.free_mib -= std::min(shared.free_mib, claim.memory_mib);
      if (is_own(claim.claim) || std::ranges::any_of(claim.pods, is_own)) {
        shared.claims.push_back(std::move(claim));
      } else {
        shared.others_mib += claim.memory_mib;
      }
    }
    if (!shared.claims.empty()) gpus_.push_back(std::move(shared));
  }
}

void SharedGpus::SortByNode() { std::ranges::stable_sort(gpus_, {}, &Gpu::node); }

void SharedGpus::PrintText(std::size_t width, const Print& print) const {
  if (gpus_.empty()) return;
  const auto rows = [this](const TakeRow& take) {
    for (const Gpu& gpu : gpus_) {
      const std::string index = fmt::to_string(gpu.index);
      const char* enforced = !gpu.shares                                     ? "?"
                             : gpu.shares == report::MemoryShares::kEnforced ? "yes"
                                                                             : "no";
      for (const report::ClaimMemoryReport& claim : gpu.claims) {
        take({gpu.node, index, claim.claim, MibText(claim.memory_mib), enforced,
              Join(claim.pods, ", ")});
      }
      if (gpu.others_mib > 0) take({gpu.node, index, "(others)", MibText(gpu.others_mib), "", ""});
      take({gpu.node, index, "(free)", MibText(gpu.free_mib), "", ""});
    }
  };
  print("\n");
  PrintTable({"NODE", "GPU", "CLAIM", "MEMORY", "ENFORCED", "PODS"}, rows,
             {.width = width, .may_wrap = {0, 2, 5}}, print);
}

JsonList SharedGpus::AsJson() const {
  const auto item = [this](std::size_t i) {
    const Gpu& gpu = gpus_[i];
    doc::Value claims = doc::Value::List();
    for (const report::ClaimMemoryReport& claim : gpu.claims) {
      claims.Append(
          doc::MapOf({{"claim", claim.claim},
                      {"memoryMiB", claim.memory_mib},
                      {"pods", std::vector<doc::Value>(claim.pods.begin(), claim.pods.end())}}));
    }
    doc::Value json = doc::MapOf({{"node", gpu.node},
                                  {"index", gpu.index},
                                  {"memoryMiB", gpu.memory_mib},
                                  {"freeMiB", gpu.free_mib},
                                  {"claims", std::move(claims)}});
    if (gpu.shares) json.Set("enforced", gpu.shares == report::MemoryShares::kEnforced);
    return json;
  };
  return {"sharedGpus", gpus_.size(), item};
}

}  // namespace ndp::kubectl
