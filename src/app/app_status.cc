// The report of the node, and its way to the status server, the journal and the agent.
#include <ranges>

#include "app/app.h"
#include "app/handover.h"
#include "ledger/describe.h"
#include "report/json.h"
#include "report/mig_labels.h"
#include "status/gauges.h"
#include "status/status_text.h"
#include "status/use_gauges.h"

namespace ndp::app {

void App::SetChangedSettings(const config::Loaded& loaded) {
  changed_settings_.clear();
  for (const auto& [name, value] : config::NotDefault(loaded)) {
    changed_settings_.push_back({name, value, loaded.origins.at(name).Text()});
  }
}

report::NodeReport App::Report(Audience audience, bool with_ids) {
  if (record_timer_) RecordStatus();
  const bool hides_names = audience == Audience::kNetwork && settings().web.hide_pod_names;
  report::NodeReport out = ledger::Describe(
      ledger_, conditions_, hides_names ? ledger::PodNames() : pod_devices_.names());
  out.version = deps_.version;
  out.time = FormatWallTime(deps_.clock.Wall());
  const driver::DriverSession& session = machine_.session();
  out.driver.open = session.open();
  out.driver.error = machine_.driver_error();
  out.driver.released_since = report::TimeOf(session.released_since());
  if (session.released()) {
    out.driver.released_until = report::TimeOf(journal_.release_end());
    out.driver.closed = session.closed();
  }
  out.driver.last_answer = report::TimeOf(session.last_answer());
  out.driver.toolkit_version = toolkit_version_;
  out.driver.kernel_log_error = machine_.kernel_log_error();
  for (report::GpuReport& gpu : out.gpus) {
    const auto use = machine_.UseOf(gpu.uuid);
    if (!use) continue;
    gpu.use = {.load_percent = use->load_percent,
               .memory_used_mib = use->memory_used_mib,
               .memory_free_mib = use->memory_free_mib,
               .power_milliwatts = use->power_milliwatts,
               .temperature = use->temperature,
               .idle_since = report::TimeOf(use->idle_since)};
  }
  out.resources = device_plugin_.Report(pod_devices_.held(), with_ids);
  for (const resources::NotOffered& device : config_.resources().not_offered) {
    out.not_offered.push_back({device.index, device.uuid, device.reason});
  }
  out.labels = labels_;
  out.mig_layout = mig_layouts_.status();
  if (out.mig_layout && settings().mig.from_label && !labels_.empty()) {
    out.labels[report::kMigStateLabel] = out.mig_layout->state;
  }
  if (!driver_access_.strategy.empty())
    out.device_list = {driver_access_.strategy, driver_access_.why};
  if (!config_.loaded().file_error.empty()) out.saved_config = config::SavedFile(settings());
  out.settings_from_pod = IsHandedOver(settings());
  out.changed_settings = changed_settings_;
  out.recent_changes = changes_.list();
  out.summary = status::Summary(out);
  return out;
}

doc::Value App::StatusJson(Audience audience) {
  report::NodeReport node = Report(audience, /*with_ids=*/audience == Audience::kNetwork);
  node.settings = config::ToJson(config_.loaded());
  doc::Value json = report::ToJson(node);
  if (audience == Audience::kNetwork) compat::AddStatusKeys(node, *ledger_.machine, json);
  return json;
}

std::string App::MetricsText() {
  const report::NodeReport node = Report(Audience::kNetwork);
  status::UpdateGauges(node, metrics_);
  compat::UpdateGauges(node, metrics_);
  status::UpdateUseGauges(node, metrics_);
  if (!settings().web.dcgm_metrics) return metrics_.Text();
  return metrics_.Text() +
         status::DcgmMetricsText(node, settings().cluster.node_name, pod_devices_.containers());
}

void App::RecordStatus() {
  record_timer_.Cancel();
  toolkit_version_ = cdi::ToolkitVersion(os::HostFs(settings().common.driver_root_ctr_path));
  const report::NodeReport node = Report(Audience::kNode);
  WriteNodeFile(node);
  if (!changes_.started()) {
    for (const auto earlier = journal_.LoadChanges();
         const auto& change : std::views::reverse(earlier)) {
      changes_.Add(change);
    }
  }
  changes_.Update(node);
  health_changes_.Update(node, metrics_);
  journal_.SaveChanges(changes_.list());
  conditions_.Report(ConditionSource::kJournal, journal_.conditions());
}

}  // namespace ndp::app
