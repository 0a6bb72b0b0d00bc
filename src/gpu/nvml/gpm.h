// GPM is NVML's name for the performance counters of Hopper and later GPUs. Two samples of them
// give the exact means for the time between the two.
#pragma once

#include <map>
#include <optional>

#include "base/clock.h"
#include "nvml/driver.h"
#include "nvml/gpu_query.h"

namespace ndp::nvml {

// The samples of one session. Thread-safe.
//
// NVML is reported to crash if several GPUs are sampled in parallel, so the whole process makes one
// GPM call at a time. No thread waits for its turn, because the running call may hang.
class Gpm {
 public:
  // Takes a sample, and returns the means since the GPU's previous one. Within a second of that
  // one, it returns the previous result. The result is empty for the first sample, without GPM,
  // after a failure, and while another thread is in a GPM call.
  MeanUse Read(GpuQuery& gpu);
  // Call it before nvmlShutdown, when no Read of this session can run.
  void FreeSamples(const Library& library);

 private:
  struct Samples {
    std::optional<bool> supported;
    abi::GpmSample previous = nullptr, next = nullptr;
    bool has_previous = false;
    std::optional<MonoTime> last_attempt;
    MeanUse result;
  };
  static MeanUse TakeSample(GpuQuery& gpu, Samples& samples);

  std::map<abi::Device, Samples> gpus_;  // only for the thread whose turn it is
};

}  // namespace ndp::nvml
