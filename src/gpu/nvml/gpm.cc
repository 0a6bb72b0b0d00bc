#include "nvml/gpm.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <cmath>
#include <memory>
#include <ranges>
#include <utility>

namespace ndp::nvml {
namespace {

// The driver refreshes its counters only every 100 ms.
constexpr Duration kShortestGpmInterval = std::chrono::seconds(1);

constexpr std::array kGpmMetrics = {
    std::pair(abi::kGpmEngine, &MeanUse::load_percent),
    std::pair(abi::kGpmSm, &MeanUse::sm_percent),
    std::pair(abi::kGpmOccupancy, &MeanUse::occupancy_percent),
    std::pair(abi::kGpmTensor, &MeanUse::tensor_percent),
    std::pair(abi::kGpmMemory, &MeanUse::memory_percent),
    std::pair(abi::kGpmFp64, &MeanUse::fp64_percent),
    std::pair(abi::kGpmFp32, &MeanUse::fp32_percent),
    std::pair(abi::kGpmFp16, &MeanUse::fp16_percent),
    std::pair(abi::kGpmPcieSent, &MeanUse::pcie_sent_mib),
    std::pair(abi::kGpmPcieReceived, &MeanUse::pcie_received_mib),
    std::pair(abi::kGpmNvLinkReceived, &MeanUse::nvlink_received_mib),
    std::pair(abi::kGpmNvLinkSent, &MeanUse::nvlink_sent_mib)};
static_assert(kGpmMetrics.size() == abi::kGpmMetricsAsked);

// The right to make GPM calls, if no other thread of the process has it.
class GpmTurn {
 public:
  GpmTurn() : granted_(!taken.test_and_set()) {}
  ~GpmTurn() {
    if (granted_) taken.clear();
  }
  GpmTurn(const GpmTurn&) = delete;
  GpmTurn& operator=(const GpmTurn&) = delete;

  bool granted() const { return granted_; }

 private:
  static inline std::atomic_flag taken;
  const bool granted_;
};

// Nullopt if the query has failed, and is worth repeating.
std::optional<bool> SupportsGpm(GpuQuery& gpu) {
  abi::GpmSupport support{.version = abi::kGpmSupportV1};
  const Reply<> reply = gpu.Try(gpu.lib.gpm_support, gpu.device, &support);
  if (reply) return support.supported != 0;
  return reply.error().of_gpu() ? std::nullopt : std::optional(false);
}

MeanUse MeansBetween(GpuQuery& gpu, abi::GpmSample first, abi::GpmSample second) {
  const auto request = std::make_unique<abi::GpmMetrics>();
  request->version = abi::kGpmMetricsV1;
  request->count = abi::kGpmMetricsAsked;
  request->first = first;
  request->second = second;
  for (std::size_t i = 0; i < kGpmMetrics.size(); ++i) {
    request->metrics[i].id = kGpmMetrics[i].first;
  }
  MeanUse means;
  if (!gpu.Try(gpu.lib.gpm_metrics, request.get())) return means;
  for (std::size_t i = 0; i < kGpmMetrics.size(); ++i) {
    const auto& [id, field] = kGpmMetrics[i];
    const abi::GpmMetric& metric = request->metrics[i];
    if (metric.nvml_return != kSuccess || !std::isfinite(metric.value) || metric.value < 0)
      continue;
    const bool is_percent = id < abi::kGpmPcieSent;
    means.*field = is_percent ? std::min(metric.value, 100.0) : metric.value;
  }
  return means;
}

}  // namespace

MeanUse Gpm::Read(GpuQuery& gpu) {
  const GpmTurn turn;
  if (!turn.granted()) return {};
  Samples& samples = gpus_[gpu.device];
  const SystemClock clock;
  if (!samples.last_attempt || clock.Now() - *samples.last_attempt >= kShortestGpmInterval) {
    samples.result = TakeSample(gpu, samples);
    samples.last_attempt = clock.Now();
  }
  return samples.result;
}

MeanUse Gpm::TakeSample(GpuQuery& gpu, Samples& samples) {
  if (!samples.supported.has_value()) samples.supported = SupportsGpm(gpu);
  if (samples.supported != true) return {};
  const bool had_previous = std::exchange(samples.has_previous, false);
  if (samples.next == nullptr) {
    abi::GpmSample buffer = nullptr;
    if (!gpu.Try(gpu.lib.gpm_sample_alloc, &buffer)) return {};
    samples.next = buffer;
  }
  if (!gpu.Try(gpu.lib.gpm_sample, gpu.device, samples.next)) return {};
  const MeanUse means =
      had_previous ? MeansBetween(gpu, samples.previous, samples.next) : MeanUse();
  std::swap(samples.previous, samples.next);
  samples.has_previous = true;
  return means;
}

void Gpm::FreeSamples(const Library& library) {
  if (gpus_.empty()) return;
  // If a call of another session hangs, the buffers leak. To wait would keep this session open.
  const GpmTurn turn;
  if (!turn.granted()) return;
  for (const Samples& samples : std::views::values(gpus_)) {
    for (const abi::GpmSample buffer : {samples.previous, samples.next}) {
      if (buffer != nullptr) (void)library.Call(library.gpm_sample_free, buffer);
    }
  }
  gpus_.clear();
}

}  // namespace ndp::nvml
