#include "resources/best_group.h"

#include <algorithm>
#include <bit>
#include <cstdint>
#include <tuple>
#include <utility>

#include "base/result.h"

namespace ndp::resources {
namespace {

constexpr int kExactLimit = 16;

using Mask = std::uint32_t;  // a set of GPUs, one bit each
using Gpus = std::span<const FreeGpu>;

const FreeGpu& At(Gpus gpus, int gpu) { return gpus[static_cast<std::size_t>(gpu)]; }

// How many GPUs are no longer in a whole free NUMA node if `gpu` joins the group.
int NumaCost(Gpus gpus, std::span<const int> group, int gpu) {
  const FreeGpu& added = At(gpus, gpu);
  const auto is_near = [&](int other) { return At(gpus, other).numa_node == added.numa_node; };
  return added.whole_node == 0 || std::ranges::any_of(group, is_near) ? 0 : added.whole_node;
}

// Each whole free NUMA node with its number of GPUs.
std::vector<std::pair<Mask, int>> WholeNodes(Gpus gpus) {
  std::vector<std::pair<Mask, int>> nodes;
  Mask seen = 0;
  for (std::size_t first = 0; first < gpus.size(); ++first) {
    if (gpus[first].whole_node == 0 || (seen >> first & 1U) != 0) continue;
    Mask node = 0;
    for (std::size_t i = first; i < gpus.size(); ++i) {
      if (gpus[i].numa_node == gpus[first].numa_node) node |= Mask{1} << i;
    }
    seen |= node;
    nodes.emplace_back(node, gpus[first].whole_node);
  }
  return nodes;
}

// Calls f with every set that adds `missing` members of `from` to `group` and leaves `spare`
// members out. Sets with lower numbers come first.
template <typename F>
void ForEachGroup(Mask group, Mask from, int missing, int spare, const F& f) {
  if (missing == 0) return f(group);
  if (spare == 0) return f(group | from);
  for (; spare >= 0; --spare, from &= from - 1) {
    const Mask lowest = from & (~from + 1);
    if (missing == 1) {
      f(group | lowest);  // saves the call: this is the innermost loop
    } else {
      ForEachGroup(group | lowest, from & ~lowest, missing - 1, spare, f);
    }
  }
}

// Dynamic programming: the best split of a set follows from the best splits of its subsets, and
// these have lower numbers. 16 GPUs take 256 KiB and at most about 2 million steps.
std::vector<int> ExactGroup(const PairScores& free, std::span<const int> required, int size,
                            Gpus gpus) {
  const int count = free.gpus();
  const int left_over = count % size;
  const Mask all = (Mask{1} << count) - 1;
  // The sum of a set's pairs; later, if the set is larger than a group, the score of its best
  // split.
  std::vector<int> best(std::size_t{all} + 1);
  for (Mask set = 1; set <= all; ++set) {
    const Mask low = set & (~set + 1);
    const Mask high = std::bit_floor(set);
    best[set] = best[set & ~low] + best[set & ~high] - best[set & ~(low | high)] +
                free.Score(std::countr_zero(low), std::countr_zero(high));
  }
  for (Mask set = 1; set <= all; ++set) {
    const int members = std::popcount(set);
    const int rest = members % size;
    // Only sets that can remain when groups have been taken out.
    if (members <= size || members > count - size || (rest != 0 && rest != left_over)) continue;
    int most = 0;
    const auto try_group = [&](Mask group) {
      most = std::max(most, best[group] + best[set & ~group]);
    };
    // The lowest member is in a full group or in the smaller one.
    const Mask lowest = set & (~set + 1);
    ForEachGroup(lowest, set & ~lowest, size - 1, members - size, try_group);
    if (rest != 0) ForEachGroup(lowest, set & ~lowest, rest - 1, members - rest, try_group);
    best[set] = most;
  }

  Mask must = 0;
  for (const int gpu : required) must |= Mask{1} << gpu;
  Mask answer = 0;
  const auto nodes = WholeNodes(gpus);
  std::pair<int, int> answer_scores(-1, -1);  // of the whole split, of the group
  int answer_cost = 0;
  ForEachGroup(must, all & ~must, size - std::popcount(must), count - size, [&](Mask group) {
    const std::pair scores(best[group] + best[all & ~group], best[group]);
    if (scores < answer_scores) return;
    int cost = 0;
    for (const auto& [node, its_gpus] : nodes) cost += (node & group) != 0 ? its_gpus : 0;
    if (scores == answer_scores && cost >= answer_cost) return;
    answer = group;
    answer_scores = scores;
    answer_cost = cost;
  });
  std::vector<int> group;
  group.reserve(static_cast<std::size_t>(size));
  for (; answer != 0; answer &= answer - 1) group.push_back(std::countr_zero(answer));
  return group;
}

// Starts with the best pair, and adds the GPU that scores best with those already picked.
std::vector<int> GreedyGroup(const PairScores& free, std::span<const int> required, int size,
                             Gpus gpus) {
  std::vector<int> group;
  group.reserve(static_cast<std::size_t>(size));
  std::vector<int> sums(gpus.size());  // of its scores with the group; -1 for a member
  const auto add = [&](int added) {
    group.push_back(added);
    for (int gpu = 0; int& sum : sums) {
      if (sum >= 0) sum = gpu == added ? -1 : sum + free.Score(gpu, added);
      ++gpu;
    }
  };
  for (const int gpu : required) add(gpu);
  while (static_cast<int>(group.size()) < size) {
    std::tuple<int, int, int> best(-1, 0, 0);  // score, -cost, -GPU
    for (int gpu = 0; gpu < free.gpus(); ++gpu) {
      int score = sums[static_cast<std::size_t>(gpu)];
      for (int other = 0; group.empty() && other < free.gpus(); ++other) {
        score = std::max(score, free.Score(gpu, other));
      }
      if (score < 0 || score < std::get<0>(best)) continue;
      best = std::max(best, {score, -NumaCost(gpus, group, gpu), -gpu});
    }
    add(-std::get<2>(best));
  }
  std::ranges::sort(group);
  return group;
}

// Groups of one all score 0. Take the GPU with the weakest links to the others, so that pods with
// one GPU do not break up good pairs.
int LeastConnected(const PairScores& free, Gpus gpus) {
  std::tuple<int, int, int> least;  // sum, cost, GPU
  for (int gpu = 0; gpu < free.gpus(); ++gpu) {
    int sum = 0;
    for (int other = 0; other < free.gpus(); ++other) sum += free.Score(gpu, other);
    const std::tuple now(sum, At(gpus, gpu).whole_node, gpu);
    if (gpu == 0 || now < least) least = now;
  }
  return std::get<2>(least);
}

std::vector<int> GroupOfAnyModels(const PairScores& free, std::span<const int> required, int size,
                                  Gpus gpus) {
  const int count = free.gpus();
  // If there is nothing to choose, the greedy way only completes the group.
  const bool exact = count <= kExactLimit && std::ssize(required) < size && size < count;
  return exact ? ExactGroup(free, required, size, gpus) : GreedyGroup(free, required, size, gpus);
}

// Empty if the model cannot fill the group.
std::vector<int> GroupOfModel(const PairScores& free, std::span<const int> required, int size,
                              Gpus gpus, int model) {
  std::vector<int> members;
  std::vector<FreeGpu> described;
  std::vector<int> required_at;
  for (int gpu = 0; gpu < free.gpus(); ++gpu) {
    if (At(gpus, gpu).model != model) continue;
    if (std::ranges::count(required, gpu) > 0) {
      required_at.push_back(static_cast<int>(members.size()));
    }
    members.push_back(gpu);
    described.push_back(At(gpus, gpu));
  }
  if (std::ssize(members) < size || required_at.size() < required.size()) return {};
  std::vector<int> group = GroupOfAnyModels(free.Of(members), required_at, size, described);
  for (int& gpu : group) gpu = members[static_cast<std::size_t>(gpu)];
  return group;
}

// Empty if no model can fill the group.
std::vector<int> GroupOfOneModel(const PairScores& free, std::span<const int> required, int size,
                                 Gpus gpus) {
  std::tuple<int, int, std::vector<int>> best(1, 0, {});  // -score, cost, group
  for (const FreeGpu& first : gpus) {
    if (&first != &*std::ranges::find(gpus, first.model, &FreeGpu::model)) continue;
    const std::vector<int> group = GroupOfModel(free, required, size, gpus, first.model);
    if (group.empty()) continue;
    int score = 0;
    int cost = 0;
    for (std::size_t i = 0; i < group.size(); ++i) {
      const auto earlier = std::span(group).first(i);
      for (const int other : earlier) score += free.Score(group[i], other);
      cost += NumaCost(gpus, earlier, group[i]);
    }
    best = std::min(best, {-score, cost, group});
  }
  return std::get<2>(best);
}

}  // namespace

std::vector<int> BestGroup(const PairScores& free, std::span<const int> required, int size,
                           Gpus gpus) {
  NDP_CHECK(size > 0 && size <= free.gpus() && std::ssize(required) <= size);
  const std::vector<FreeGpu> alike(gpus.empty() ? static_cast<std::size_t>(free.gpus()) : 0);
  if (gpus.empty()) gpus = alike;
  NDP_CHECK(std::ssize(gpus) == free.gpus());
  if (size == 1 && required.empty()) return {LeastConnected(free, gpus)};
  if (std::ranges::count(gpus, gpus.front().model, &FreeGpu::model) < free.gpus()) {
    std::vector<int> group = GroupOfOneModel(free, required, size, gpus);
    if (!group.empty()) return group;
  }
  return GroupOfAnyModels(free, required, size, gpus);
}

}  // namespace ndp::resources
