// The step of the update that changes GPUs.
#include <algorithm>
#include <iterator>
#include <utility>

#include "app/app.h"

namespace ndp::app {

void App::UpdateMaintenance(const resources::Inputs& in) {
  std::vector<maintenance::Job> jobs;
  std::vector<Condition> of_owners;
  // Resets ask which GPUs the layout restores, but their jobs go first.
  std::vector<maintenance::Job> of_layout;
  mig_layouts_.Update(in, ledger_, of_layout, of_owners);
  resets_.Update(ResetInputs(), jobs, of_owners);
  std::ranges::move(of_layout, std::back_inserter(jobs));

  // The status server shows the messages too.
  const ledger::PodNames none;
  const ledger::PodNames& names =
      settings().web.hide_pod_names ? none : front_end_->holders().names;
  std::vector<Condition> all =
      maintenance_.Update(jobs, ledger_, names, settings().health.watchdog);
  std::ranges::move(of_owners, std::back_inserter(all));
  const bool changed = std::exchange(maintenance_conditions_, all) != all;
  if (changed) conditions_.Report(ConditionSource::kMaintenance, std::move(all));
  // Only now is it known which devices are withheld.
  const bool compared = config_.CompareMigLayouts();
  if (compared) OnResourcesBuilt();
  if (!changed && !compared) return;
  BuildLedger(in);
}

Status App::MigIsSetUp() const {
  if (mig_layouts_.delays_first_list()) {
    return Error(Code::kUnavailable, "the MIG layout is being set up");
  }
  return {};
}

maintenance::ResetInputs App::ResetInputs() const {
  return {.settings = settings(),
          .resources = config_.resources(),
          .ledger = ledger_,
          .restores_mig = [this](const inventory::Gpu& gpu) {
            return mig_layouts_.Restores(gpu.uuid);
          }};
}

}  // namespace ndp::app
