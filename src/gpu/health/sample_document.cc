#include "health/sample_document.h"

namespace ndp::health {

doc::Value SampleDocument(const nvml::HealthSample& sample, const nvml::GpuCounters& counters) {
  doc::Value out = doc::Value::Map();
  const auto set = [&out](std::string_view key, const auto& value) {
    if (value) out.Set(key, *value);
  };
  set("recoveryAction", sample.recovery_action);
  set("retiredPagesPending", sample.retired_pages_pending);
  set("volatileUncorrectedEcc", sample.volatile_uncorrected_ecc);
  set("volatileCorrectedEcc", counters.volatile_corrected_ecc);
  set("pcieReplays", counters.pcie_replays);
  set("totalEnergyMillijoules", counters.total_energy_mj);
  set("temperature", sample.temperature);
  set("temperatureShutdown", sample.temperature_shutdown);
  set("computeMode", sample.compute_mode);
  if (sample.remapped_rows) {
    doc::Value& rows = out.Set("remappedRows", doc::Value::Map());
    rows.Set("correctable", sample.remapped_rows->correctable);
    rows.Set("uncorrectable", sample.remapped_rows->uncorrectable);
    rows.Set("pending", sample.remapped_rows->pending);
    rows.Set("failure", sample.remapped_rows->failure);
  }
  if (sample.fabric) {
    doc::Value& fabric = out.Set("fabric", doc::Value::Map());
    fabric.Set("state", static_cast<int>(sample.fabric->state));
    fabric.Set("status", sample.fabric->status);
    fabric.Set("clique", sample.fabric->clique);
  }
  doc::Value& failures = out.Set("failures", doc::Value::List());
  for (const nvml::Failure& failure : sample.failures) failures.Append(failure.Message());
  return out;
}

}  // namespace ndp::health
