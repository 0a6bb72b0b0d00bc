#include "resources/shared_policy.h"

#include <map>
#include <optional>
#include <tuple>
#include <utility>

#include "base/result.h"

namespace ndp::resources {
namespace {

// Of a GPU, or of one of its devices.
struct Load {
  int allocated = 0;  // to other pods and to this request
  int picked = 0;     // for this request
  bool near = false;  // GPUs: on the NUMA node of one that has been picked

  void Take(int count) {
    allocated += count;
    picked += count;
  }
};

// The lowest comes first.
using Order = std::pair<int, int>;

Order OrderOf(const Load& load, config::AllocationPolicy policy) {
  if (policy == config::AllocationPolicy::kPacked) return {-load.allocated, -load.picked};
  if (policy == config::AllocationPolicy::kSpread) return {load.picked, load.allocated};
  return {load.allocated, load.picked};
}

}  // namespace

std::vector<int> Share(std::span<const SharedDevice> devices, const PairScores& scores,
                       config::AllocationPolicy policy, int size) {
  std::vector<Load> loads(devices.size());
  std::map<int, Load> gpus;
  for (std::size_t i = 0; i < devices.size(); ++i) {
    loads[i].allocated = devices[i].total - devices[i].available;
    gpus[devices[i].gpu].allocated += loads[i].allocated;
  }
  const auto take = [&](std::size_t i, int count) {
    const int from = devices[i].gpu;
    loads[i].Take(count);
    gpus[from].Take(count);
    for (auto& [gpu, load] : gpus) load.near = load.near || scores.SameNumaNode(gpu, from);
    size -= count;
  };
  for (std::size_t i = 0; i < devices.size(); ++i) {
    if (devices[i].required > 0) take(i, devices[i].required);
  }

  while (size > 0) {
    std::optional<std::size_t> best;
    std::tuple<Order, bool, int, Order> best_rank;
    for (std::size_t i = 0; i < devices.size(); ++i) {
      if (loads[i].picked == devices[i].available) continue;
      const Load& gpu = gpus[devices[i].gpu];
      const std::tuple rank(OrderOf(gpu, policy), !gpu.near, devices[i].gpu,
                            OrderOf(loads[i], policy));
      if (best && rank >= best_rank) continue;
      best = i;
      best_rank = rank;
    }
    NDP_CHECK(best);
    take(*best, 1);
  }
  std::vector<int> taken;
  for (const Load& load : loads) taken.push_back(load.picked);
  return taken;
}

}  // namespace ndp::resources
