// What can happen to a simulated machine and needs more than one field of it.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string_view>

#include "base/result.h"
#include "sim_machine/simulation.h"

namespace ndp::sim {

inline constexpr std::uint64_t kXidEvent = 0x8;

// Sends the event `count` times for each of the GPUs ("0,3"), all at once.
Status SendEvents(Simulation& simulation, std::string_view gpus, Event event, unsigned count);

// Adds a record to the machine's kernel log.
Status WriteKernelLog(const Simulation& simulation, std::string_view message);

// What a reset leaves: a GPU that works, in the MIG mode that was pending, without MIG devices.
void Reset(Gpu& gpu);
// As Reset, but the MIG devices of `ndp-sim mig` come back.
void PowerOn(Gpu& gpu);

// Ends all faults, of one GPU (its slot) or of all, even if the GPU is in use.
Status Clear(Simulation& simulation, std::optional<unsigned> slot);

// Ends the faults of functions that `ends(rule)` chooses.
template <typename F>
void EndRules(Machine& machine, F ends) {
  const auto end = std::remove_if(machine.rules, machine.rules + machine.rule_count, ends);
  machine.rule_count = static_cast<unsigned>(end - machine.rules);
}

}  // namespace ndp::sim
