// Which full GPUs to hand out. Taking the best connected set alone could break up pairs that the
// next pod needs. So split all free GPUs into groups of the requested size (the last one may be
// smaller) with the largest sum of scores, and take the best group of full size.
// Pure, any thread.
#pragma once

#include <span>
#include <vector>

#include "resources/pair_scores.h"

namespace ndp::resources {

struct FreeGpu {
  int model = 0;
  int numa_node = 0;
  int whole_node = 0;  // the number of GPUs of its NUMA node if all are free, otherwise 0
};

// `size` GPUs of 0 to free.gpus() - 1, ascending, `required` among them. `gpus` describes each of
// them, or is empty.
//
// If a model can fill the group, only its GPUs are split; of several such models, the one with the
// best group wins. Ties go to the group that leaves the most GPUs in whole free NUMA nodes, and
// then to lower numbers.
//
// The optimum for up to 16 GPUs, otherwise a greedy choice.
// Needs 0 < size <= free.gpus(), and at most `size` different `required` GPUs.
std::vector<int> BestGroup(const PairScores& free, std::span<const int> required, int size,
                           std::span<const FreeGpu> gpus = {});

}  // namespace ndp::resources
