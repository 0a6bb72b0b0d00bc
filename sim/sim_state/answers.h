// The files that `ndp-sim up --replay` and the replay library share, below the machine's root.
#pragma once

namespace ndp::sim {

// One line for each answer: the call's key, status, duration in microseconds, and outputs. The key
// and the outputs are "x" and their bytes in hex. A negative duration means that the call hangs.
inline constexpr char kAnswersPath[] = ".ndp-sim/answers";
// The library adds the key of each call that the recording does not have.
inline constexpr char kUnansweredPath[] = ".ndp-sim/unanswered";

// The key of all waits for events. They have one queue, whatever their time limit is.
inline constexpr char kEventsKey[] = "events";
// With the status as its input.
inline constexpr char kErrorTextKey[] = "error";

}  // namespace ndp::sim
