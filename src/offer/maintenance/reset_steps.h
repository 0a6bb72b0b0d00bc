// The steps of one reset, and what they store. Any thread. Those with tools block.
#pragma once

#include <functional>
#include <string>
#include <string_view>

#include "maintenance/gpu_tools.h"
#include "maintenance/reset_file.h"

namespace ndp::maintenance {

inline constexpr std::size_t kAutoResetsPerDay = 2;
inline constexpr int kAmpereCapability = 8;

struct Reset {
  std::string gpu;  // UUID
  std::string id;   // of its record
  bool automatic = false;
  bool can_wait = false;  // the GPU works, so it is reset only while it is idle
  // The GPU has MIG devices or a pending MIG mode. Neither is left after a real reset.
  bool leaves_trace = false;
  bool once = false;     // each try may stall all GPUs, so a refusal is final
  bool repeats = false;  // it has failed, but is tried again
};

// The GPU must be free, and the driver closed. After kNotFound, the GPU has not been reset.
Status RunReset(const Reset& reset, GpuTools& tools);
// For another action that resets the GPU. If the mode cannot be turned off, it is still tried.
Status WithoutPersistence(GpuTools& tools, const std::function<Status()>& action);
// If the record says that it is needed.
Status RestorePersistence(const std::string& id, GpuTools& tools);

// Changes of a record.
// Does nothing if a reset waits or runs.
void RequestReset(const std::string& id, ResetRecord& record);
// Ends a reset that waits, or the warning about one that has failed.
Status CancelReset(ResetRecord& record);
// Unless the reset was cancelled or has a result already.
void SetResult(const Reset& reset, const Status& result, MonoTime now, ResetRecord& record);

// A failure is stored as one text. If it has advice, that comes last, after these words.
inline constexpr std::string_view kBeforeAdvice = ". Next step: ";
// Adds one more cause, before the advice.
std::string WithCause(std::string failure, const std::string& cause);

}  // namespace ndp::maintenance
