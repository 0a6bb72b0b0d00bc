#include "status/use_gauges.h"

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "report/use.h"

namespace ndp::status {
namespace {

using report::UseReport;
using UseRows = std::vector<std::pair<metrics::Labels, UseReport>>;
using Samples = std::vector<std::pair<metrics::Labels, double>>;

constexpr double kBytesInMib = 1 << 20;

// `unit`: that of the metric, in units of the field.
Samples SamplesOf(const UseRows& rows, std::optional<unsigned> UseReport::* field,
                  double unit = 1) {
  Samples samples;
  for (const auto& [labels, use] : rows) {
    if (const auto value = use.*field) samples.emplace_back(labels, *value / unit);
  }
  return samples;
}

}  // namespace

void UpdateUseGauges(const report::NodeReport& node, metrics::Registry& metrics) {
  UseRows rows;
  Samples memory, idle, degraded;
  for (const report::GpuReport& gpu : node.gpus) {
    const metrics::Labels labels = {{"gpu", gpu.uuid}, {"index", std::to_string(gpu.index)}};
    degraded.emplace_back(labels, gpu.degraded ? 1 : 0);
    if (!gpu.use) continue;
    rows.emplace_back(labels, *gpu.use);
    if (gpu.memory_mib) {
      memory.emplace_back(labels, static_cast<double>(*gpu.memory_mib) * kBytesInMib);
    }
    if (gpu.use->load_percent) {
      const auto time = report::Age(node, gpu.use->idle_since).value_or(std::chrono::seconds(0));
      idle.emplace_back(labels, static_cast<double>(time.count()));
    }
  }
  metrics.ReplaceGauges("ndp_gpu_degraded", "1 if the GPU works worse than it should.", degraded);
  metrics.ReplaceGauges("ndp_gpu_load_ratio", "Share of the time in which the GPU ran a kernel.",
                        SamplesOf(rows, &UseReport::load_percent, 100));
  metrics.ReplaceGauges("ndp_gpu_idle_seconds", "How long all polls have found no load.", idle);
  metrics.ReplaceGauges("ndp_gpu_memory_bytes", "Memory of the GPU.", memory);
  metrics.ReplaceGauges("ndp_gpu_memory_used_bytes", "Memory in use, without the driver's own.",
                        SamplesOf(rows, &UseReport::memory_used_mib, 1 / kBytesInMib));
  metrics.ReplaceGauges("ndp_gpu_power_watts", "Power that the GPU draws.",
                        SamplesOf(rows, &UseReport::power_milliwatts, 1000));
  metrics.ReplaceGauges("ndp_gpu_temperature_celsius", "Temperature of the GPU.",
                        SamplesOf(rows, &UseReport::temperature));
}

}  // namespace ndp::status
