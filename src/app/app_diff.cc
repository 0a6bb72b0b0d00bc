// `ndp config diff`: what another configuration file would change.
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "app/app.h"
#include "app/handover.h"
#include "cdi/memory_limits.h"
#include "inventory/selection.h"
#include "resources/build.h"
#include "status/config_diff.h"

namespace ndp::app {
namespace {

constexpr Duration kMigScanPatience = std::chrono::seconds(4);

doc::Value MigChanges(const maintenance::MigPlan& plan, const ledger::Ledger& ledger,
                      const ledger::PodNames& names) {
  doc::Value list = doc::Value::List();
  for (const maintenance::GpuPlan& each : plan.gpus) {
    if (each.done()) continue;
    const auto targets = each.switches_mode() ? each.StepTargets() : each.LaterTargets();
    list.Append(doc::MapOf({{"index", each.gpu.index},
                            {"gpu", each.gpu.uuid},
                            {"plan", each.Text()},
                            {"waitsFor", maintenance::HoldersOf(targets, ledger, names)}}));
  }
  return list;
}

}  // namespace

void App::RequestDiff(const status::ControlRequest& file,
                      const status::ControlServer::Answer& answer) {
  diffs_.emplace_back(file, answer);
  const auto preview = config_.Try(file.file, file.text);
  if (!preview.ok() || !preview->loaded.settings.mig.on()) {
    if (!diff_timer_) AnswerDiffs(/*at_once=*/true);
    return;
  }
  machine_.ReadMigSetups(true);
  if (!diff_timer_) {
    diff_timer_ = deps_.loop.After(kMigScanPatience, [this] { AnswerDiffs(/*at_once=*/true); });
  }
  RequestUpdate();
}

void App::AnswerDiffs(bool at_once) {
  const auto is_unread = [](const inventory::Gpu& gpu) { return gpu.mig_mode && !gpu.mig_setup; };
  if (diffs_.empty() || (!at_once && std::ranges::any_of(ledger_.machine->gpus, is_unread))) return;
  for (const auto& [file, answer] : std::exchange(diffs_, {})) answer(DiffConfig(file));
  machine_.ReadMigSetups(settings().mig.on());
  diff_timer_.Cancel();
}

Result<doc::Value> App::DiffConfig(const status::ControlRequest& file) const {
  NDP_TRY(LiveConfig::Preview preview, config_.Try(file.file, file.text));
  auto& [next, offered] = preview;
  std::vector<doc::Value> warnings(next.warnings.begin(), next.warnings.end());
  doc::Value answer = doc::Value::Map();
  if (IsHandedOver(settings())) answer.Set("settingsFromPod", true);
  if (offered && next.settings.mig.on()) {
    inventory::MachineState selected = *ledger_.machine;
    inventory::ApplySelection(next.settings.devices, selected);
    NDP_TRY(const auto plan, mig_layouts_.Preview(next.settings, selected, ledger_));
    if (!plan.complete) warnings.emplace_back("the MIG plan lacks GPUs that cannot be read now");
    for (const maintenance::GpuPlan& each : plan.gpus) {
      const auto gpu = std::ranges::find(ledger_.gpus, each.gpu.uuid, &report::GpuReport::uuid);
      if (each.done() || gpu == ledger_.gpus.end() || gpu->remedy <= Remedy::kWait) continue;
      warnings.emplace_back(fmt::format(
          "GPU {} gets its MIG layout only when it works again; see `ndp status`", gpu->index));
    }
    answer.Set("mig", MigChanges(plan, ledger_, pod_devices_.names()));
    const inventory::MachineState after = maintenance::MachineAfter(plan, selected);
    NDP_TRY(offered, resources::Build(next.settings, after, {}));
    cdi::CheckMemoryLimits(next.settings, after, *offered);
  } else if (offered) {
    cdi::CheckMemoryLimits(next.settings, *ledger_.machine, *offered);
  }
  if (offered) {
    answer.Set("resources",
               status::ResourceChanges(config_.resources(), *offered, pod_devices_.held()));
    for (const Condition& condition : offered->conditions) {
      const bool is_new =
          std::ranges::find(config_.resources().conditions, condition.message,
                            &Condition::message) == config_.resources().conditions.end();
      if (is_new) warnings.emplace_back(condition.message);
      if (is_new && condition.blocks) answer.Set("blocks", true);
    }
  }
  doc::Value& settings = answer.Set("settings", config::Changes(config_.loaded(), next));
  std::erase_if(settings.entries(), [](const auto& entry) { return entry.key == "config-file"; });
  answer.Set("warnings", std::move(warnings));
  return answer;
}

}  // namespace ndp::app
