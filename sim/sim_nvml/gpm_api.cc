// NVML's functions for GPM, the performance counters of Hopper and later GPUs.
#include <algorithm>
#include <atomic>
#include <cstdlib>
#include <span>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

struct GpmBuffer {
  std::uint64_t time_us = 0;
  Gpu::Work work;
};

// gpud warns that the real library crashes if several GPUs are sampled in parallel.
class OnlyGpmCall {
 public:
  OnlyGpmCall() {
    if (running.test_and_set()) std::abort();
  }
  ~OnlyGpmCall() { running.clear(); }
  OnlyGpmCall(const OnlyGpmCall&) = delete;
  OnlyGpmCall& operator=(const OnlyGpmCall&) = delete;

 private:
  static inline std::atomic_flag running;
};

double CounterOf(const Gpu::Work& work, unsigned metric) {
  switch (metric) {
    case abi::kGpmEngine:
      return work.engine;
    case abi::kGpmSm:
      return work.sm;
    case abi::kGpmTensor:
      return work.tensor;
    case abi::kGpmMemory:
      return work.memory;
    case abi::kGpmPcieSent:
      return work.pcie_sent;
    default:
      return 0;
  }
}

}  // namespace

NVML_API int nvmlGpmQueryDeviceSupport(Handle device, abi::GpmSupport* support) {
  const OnlyGpmCall only;
  NVML_BEGIN_ON(device, kGpu | kMig);
  if (support == nullptr) return kInvalidArgument;
  if (support->version != abi::kGpmSupportV1) return kArgumentVersionMismatch;
  return Set(&support->supported, target.gpu.gpm > 0);
}
NVML_API int nvmlGpmSampleAlloc(GpmBuffer** sample) {
  const OnlyGpmCall only;
  NVML_BEGIN();
  if (sample == nullptr) return kInvalidArgument;
  *sample = new GpmBuffer;
  return kSuccess;
}
NVML_API int nvmlGpmSampleFree(GpmBuffer* sample) {
  const OnlyGpmCall only;
  if (sample == nullptr) return kInvalidArgument;
  delete sample;  // also if the driver has gone
  NVML_BEGIN();
  return kSuccess;
}
NVML_API int nvmlGpmSampleGet(Handle device, GpmBuffer* sample) {
  const OnlyGpmCall only;
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.gpm <= 0) return kNotSupported;
  if (target.gpu.mig_mode && !target.gpu.mig_monitor) return kNoPermission;
  const std::uint64_t now = WallClockUs();
  return Set(sample, GpmBuffer{.time_us = now, .work = target.gpu.WorkAt(now)});
}
NVML_API int nvmlGpmMetricsGet(abi::GpmMetrics* request) {
  const OnlyGpmCall only;
  NVML_BEGIN();
  if (request == nullptr || request->first == nullptr || request->second == nullptr ||
      request->count > std::size(request->metrics)) {
    return kInvalidArgument;
  }
  if (request->version != abi::kGpmMetricsV1) return kArgumentVersionMismatch;
  const auto& first = *reinterpret_cast<const GpmBuffer*>(request->first);
  const auto& second = *reinterpret_cast<const GpmBuffer*>(request->second);
  // nvml.h demands this interval. What the real library does with a shorter one is not known.
  constexpr std::uint64_t kShortestUs = 100'000;
  if (first.time_us == 0 || second.time_us < first.time_us + kShortestUs) return kInvalidArgument;
  for (abi::GpmMetric& metric : std::span(request->metrics, request->count)) {
    metric.nvml_return = kSuccess;
    metric.value = (CounterOf(second.work, metric.id) - CounterOf(first.work, metric.id)) /
                   static_cast<double>(second.time_us - first.time_us);
  }
  return kSuccess;
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
