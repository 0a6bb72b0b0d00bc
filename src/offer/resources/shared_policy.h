// How many replicas or MIG devices a request takes from each device of a resource. Pure, any
// thread.
#pragma once

#include <span>
#include <vector>

#include "config/settings.h"
#include "resources/pair_scores.h"

namespace ndp::resources {

// One device as a request finds it.
struct SharedDevice {
  int gpu = 0;        // its GPU's position in the pair scores
  int total = 1;      // replicas that it has
  int available = 0;  // how many of them are free
  int required = 0;   // how many of the free ones must be in the answer
};

// What each device gives, `required` included; the sum is `size`. Distributed takes from the least
// allocated GPU, so that pods have few neighbours. Packed takes from the most allocated GPU, so
// that whole GPUs stay free. Spread takes from the GPU that this request has used least, so that it
// gets as many GPUs as possible. The same rule then chooses a device of that GPU.
//
// If GPUs tie, distributed prefers the one that this request has used least, packed the one
// that it has used most, and spread the least allocated; then one on the NUMA node of those already
// picked, then the lowest number.
//
// Needs: sum of required <= size <= sum of available, and required <= available <= total for each.
std::vector<int> Share(std::span<const SharedDevice> devices, const PairScores& scores,
                       config::AllocationPolicy policy, int size);

}  // namespace ndp::resources
