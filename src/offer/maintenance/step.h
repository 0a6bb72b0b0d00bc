// All that maintenance decides, as one step from a state and facts to actions. It reads no clock,
// file or driver, and State is a plain value. Maintenance carries the actions out on a node, and
// testing/model in a model.
#pragma once

#include <cstdint>
#include <utility>

#include "maintenance/facts.h"
#include "maintenance/mig_layouts.h"
#include "maintenance/monitors.h"
#include "maintenance/resets.h"
#include "maintenance/rounds.h"

namespace ndp::maintenance {

struct State {
  // The ids of rounds and resets count up from `random`.
  State(std::uint64_t random, MigRecord record)
      : layouts(std::move(record)), resets(random), rounds(random) {}

  MigLayouts layouts;
  Monitors monitors;
  Resets resets;
  Rounds rounds;
};

Actions Step(State& state, const Facts& facts);

// Does a job. It may block for ever.
Status RunJob(const Job& job, GpuTools& tools);

}  // namespace ndp::maintenance
