#include "maintenance/step.h"

#include <algorithm>
#include <iterator>

#include "maintenance/mig_step.h"

namespace ndp::maintenance {

Actions Step(State& state, const Facts& facts) {
  Actions actions;
  // Resets ask which GPUs the layout restores, but their jobs go first.
  std::vector<Job> of_layout = state.layouts.Step(facts, state.rounds, state.monitors, actions);
  std::vector<Job> jobs = state.resets.Step(facts, state.layouts, state.monitors, actions);
  std::ranges::move(of_layout, std::back_inserter(jobs));
  state.monitors.Step(facts, state.rounds, jobs, actions);
  for (const auto& [job, result] : state.rounds.Step(facts, jobs, actions)) {
    const bool again = state.monitors.OnDone(facts, job, result);
    if (const Reset* reset = std::get_if<Reset>(&job.work)) {
      again && !reset->once ? state.resets.Repeat(*reset, result, actions)
                            : state.resets.OnDone(facts, *reset, result, actions);
    } else if (!again) {
      state.layouts.OnDone(facts, *std::get<1>(job.work), result);
    }
  }
  return actions;
}

Status RunJob(const Job& job, GpuTools& tools) {
  const Reset* reset = std::get_if<Reset>(&job.work);
  return reset != nullptr ? RunReset(*reset, tools) : RunMigStep(*std::get<1>(job.work), tools);
}

}  // namespace ndp::maintenance
