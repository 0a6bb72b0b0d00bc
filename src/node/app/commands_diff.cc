// `ndp config diff`: what another configuration file would change.
#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <thread>
#include <utility>

#include "app/commands.h"
#include "app/handover.h"
#include "base/text.h"
#include "cdi/memory_limits.h"
#include "cdi/node_facts.h"
#include "inventory/selection.h"
#include "maintenance/gpu_programs.h"
#include "resources/build.h"
#include "status/config_diff.h"
#include "status/gpu_words.h"

namespace ndp::app {
namespace {

constexpr Duration kDiffScanPatience = std::chrono::seconds(4);

std::vector<status::ConfigDiff::MigChange> MigChanges(const maintenance::MigPlan& plan,
                                                      const ledger::Ledger& ledger,
                                                      const ledger::PodNames& names) {
  std::vector<status::ConfigDiff::MigChange> list;
  for (const maintenance::GpuPlan& each : plan.gpus) {
    if (each.done()) continue;
    const auto targets = each.switches_mode() ? each.StepTargets() : each.LaterTargets();
    list.push_back({.index = each.gpu.index,
                    .gpu = each.gpu.uuid,
                    .plan = each.Text(),
                    .waits_for = maintenance::HoldersOf(targets, ledger, names)});
  }
  return list;
}

void AddObstacles(const maintenance::MigPreview& preview, const inventory::MachineState& machine,
                  std::vector<std::string>& warnings) {
  for (const auto& [text, uuids] : preview.obstacles) {
    std::vector<std::string> gpus;
    for (const inventory::Gpu& gpu : machine.gpus) {
      if (uuids.contains(gpu.uuid)) gpus.push_back(std::to_string(gpu.index));
    }
    warnings.push_back(gpus.empty() ? text : status::GpusText(gpus) + ": " + text);
  }
}

// Reads all of /proc, so it is not for the event loop.
void NameGpuUsers(const config::Common& common, const inventory::MachineState& machine,
                  status::ConfigDiff& diff) {
  for (const status::ConfigDiff::MigChange& change :
       diff.mig.value_or(std::vector<status::ConfigDiff::MigChange>())) {
    const inventory::Gpu* gpu = machine.FindUuid(change.gpu);
    if (gpu == nullptr) continue;
    auto programs = maintenance::FindGpuPrograms(common, gpu->device_nodes);
    if (!programs) return;
    std::erase_if(*programs, std::mem_fn(&maintenance::GpuProgram::is_persistence_daemon));
    if (programs->empty()) continue;
    diff.warnings.push_back(
        fmt::format("these programs have GPU {} open, and may hold up its change: {}", change.index,
                    maintenance::ProgramsText(*programs)));
  }
}

bool AwaitsPersistence(const inventory::Gpu& gpu) { return gpu.present && gpu.persistence_skipped; }

Result<LiveConfig::Preview> TryFile(const LiveConfig& live, const status::ControlRequest& file) {
  if (file.command == status::ControlRequest::Command::kDiff) return live.Try(file.file, file.text);
  if (file.command == status::ControlRequest::Command::kDiffValues) {
    return live.TryInNewPod(file.file, file.text.empty() ? live.loaded().text : file.text,
                            file.variables);
  }
  // The present settings, with other layouts.
  NDP_TRY(auto preview, live.TryPresent());
  preview.loaded.settings.mig.config_file = file.file;
  preview.loaded.settings.mig.config_text = file.text;
  return preview;
}

}  // namespace

void Commands::RequestDiff(const Request& file, const Answer& answer) {
  diffs_.emplace_back(file, answer);
  const auto preview = TryFile(deps_.config, file);
  if (preview.ok() && preview->loaded.settings.mig.on()) {
    diffs_need_.mig_setups = true;
    deps_.machine.ReadMigSetups(true);
  }
  if (preview.ok() && cdi::MayLimitMemory(preview->loaded.settings)) {
    diffs_need_.persistence = true;
    deps_.machine.ReadPersistence(true);
  }
  if (!diffs_need_.mig_setups && !diffs_need_.persistence) return AnswerDiffs(/*at_once=*/true);
  if (!diff_timer_) {
    diff_timer_ = deps_.loop.After(kDiffScanPatience, [this] { AnswerDiffs(/*at_once=*/true); });
  }
  deps_.changed();
}

void Commands::AnswerDiffs(bool at_once) {
  const auto is_unread = [this](const inventory::Gpu& gpu) {
    return (diffs_need_.mig_setups && gpu.mig_mode && !gpu.mig_setup) ||
           (diffs_need_.persistence && AwaitsPersistence(gpu));
  };
  if (diffs_.empty() || (!at_once && std::ranges::any_of(deps_.ledger.machine->gpus, is_unread)))
    return;
  for (const auto& [file, answer] : std::exchange(diffs_, {})) {
    const auto diff = DiffConfig(file);
    if (!diff.ok() || !diff->mig) {
      answer(diff.ok() ? Result<status::ControlAnswer>(*diff) : diff.error());
      continue;
    }
    std::thread([diff = *diff, reply = answer, common = settings().common,
                 machine = deps_.ledger.machine, loop = deps_.loop.poster()]() mutable {
      NameGpuUsers(common, *machine, diff);
      loop.Post([diff, reply = std::move(reply)] { reply(status::ControlAnswer(diff)); });
    }).detach();
  }
  deps_.machine.ReadMigSetups(settings().mig.on());
  deps_.machine.ReadPersistence(cdi::MayLimitMemory(settings()));
  diffs_need_ = {};
  diff_timer_.Cancel();
}

Result<status::ConfigDiff> Commands::DiffConfig(const Request& file) const {
  NDP_TRY(LiveConfig::Preview preview, TryFile(deps_.config, file));
  auto& [next, offered, verdict] = preview;
  status::ConfigDiff diff{.settings_from_pod = IsHandedOver(settings()),
                          .settings = config::Changes(deps_.config.loaded(), next),
                          .warnings = next.warnings};
  std::erase_if(diff.settings.entries(),
                [](const auto& entry) { return entry.key == "config-file"; });
  if (verdict.kind == Verdict::Kind::kUnknown) {
    diff.unchecked.push_back(
        fmt::format("{}, so ndp would not use this file yet",
                    verdict.driver_is_away ? "the driver is unavailable"
                    : verdict.awaits_scan ? "ndp has not read the MIG setups of the GPUs"
                                          : "ndp cannot check whether the last problem is solved"));
  } else if (verdict.driver_is_away && offered) {
    diff.unchecked.emplace_back("the driver is unavailable, so ndp would try this file at once");
  }
  for (const Lack& need : verdict.unchecked) {
    diff.unchecked.push_back(fmt::format("{}: {}", need.subject, need.text));
  }
  if (cdi::MayLimitMemory(next.settings) &&
      std::ranges::any_of(deps_.ledger.machine->gpus, AwaitsPersistence)) {
    diff.unchecked.emplace_back("the persistence mode, which memory limits require");
  }
  if (file.command == Request::Command::kDiffLayouts) {
    diff = {};
    if (!offered || !deps_.maintenance.layouts().status()) return diff;
    if (settings().mig.config_file.empty()) {
      diff.warnings.emplace_back("this node reads no file of layouts yet; set mig.configFile");
    }
  }
  const bool of_values = file.command == Request::Command::kDiffValues;
  if (of_values && !diff.settings.entries().empty()) {
    diff.unchecked.emplace_back("the mounts and privileges that the chart would give a new pod");
  }
  const std::string& layouts = next.settings.mig.config_file;
  if (of_values && offered && !layouts.empty() && layouts != settings().mig.config_file) {
    diff.unchecked.emplace_back("which devices would change: only a new pod has the MIG layouts");
    diff.resources.emplace();
    return diff;
  }
  const config::Api api = deps_.apis.ApiWith(next.settings, deps_.ledger.machine->platform);
  const cdi::NodeFacts facts = deps_.node.Read(next.settings, deps_.ledger.machine->platform);
  if (offered && next.settings.mig.on()) {
    inventory::MachineState selected = *deps_.ledger.machine;
    inventory::ApplySelection(next.settings.devices, selected);
    ledger::Ledger ledger = deps_.ledger;
    ledger.machine = std::make_shared<const inventory::MachineState>(selected);
    const ledger::PodNames names = deps_.apis.holders().names;
    NDP_TRY(const maintenance::MigPreview mig,
            deps_.maintenance.Preview({next.settings, deps_.config.resources(), ledger, names}));
    const maintenance::MigPlan& plan = mig.plan;
    if (!plan.complete) diff.warnings.push_back("the MIG plan lacks GPUs that cannot be read now");
    // Not a warning, because one file can serve nodes with and without MIG, also with --strict.
    if (plan.no_gpu_has_mig) {
      diff.unchecked.emplace_back("the MIG layout, which has no effect, because no GPU has MIG");
    }
    AddObstacles(mig, selected, diff.warnings);
    diff.mig = MigChanges(plan, ledger, names);
    const inventory::MachineState after = maintenance::MachineAfter(plan, selected);
    NDP_TRY(offered, resources::Build(next.settings, after, {}));
    cdi::CheckMemoryLimits(next.settings, after, facts, *offered, api);
  } else if (offered) {
    cdi::CheckMemoryLimits(next.settings, *deps_.ledger.machine, facts, *offered, api);
  }
  if (offered) {
    diff.resources = status::ResourceChanges(
        deps_.config.resources(), *offered, deps_.apis.holders().devices, deps_.ledger.holders,
        settings().dra.memory_shares && !next.settings.dra.memory_shares, deps_.ledger.claims);
    const std::vector<Condition>& known = deps_.config.resources().conditions;
    for (const Condition& condition : offered->conditions) {
      if (std::ranges::count(known, condition) == 0) diff.warnings.push_back(condition.message);
      const auto withholds_the_same = [&](const Condition& each) {
        return each.blocks && each.reason == condition.reason && each.target == condition.target;
      };
      diff.blocks |=
          condition.blocks && std::ranges::none_of(known, withholds_the_same) &&
          std::ranges::none_of(deps_.conditions.Of(ConditionSource::kCdi), withholds_the_same) &&
          std::ranges::none_of(deps_.conditions.Of(ConditionSource::kDra), withholds_the_same);
    }
  }
  return diff;
}

}  // namespace ndp::app
