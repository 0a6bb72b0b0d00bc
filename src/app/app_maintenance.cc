// The step of the update that changes GPUs, and the requests of `ndp reset`.
#include <algorithm>
#include <iterator>

#include "app/app.h"

namespace ndp::app {

void App::UpdateMaintenance(const resources::Inputs& in) {
  std::vector<maintenance::Job> jobs;
  std::vector<Condition> of_owners;
  resets_.Update(ResetInputs(), jobs, of_owners);
  mig_layouts_.Update(in, ledger_, jobs, of_owners);

  // The status server shows the messages too.
  const ledger::PodNames none;
  const ledger::PodNames& names = settings().web.hide_pod_names ? none : pod_devices_.names();
  std::vector<Condition> all =
      maintenance_.Update(jobs, ledger_, names, settings().health.watchdog);
  std::ranges::move(of_owners, std::back_inserter(all));
  if (all == maintenance_conditions_) return;
  maintenance_conditions_ = all;
  conditions_.Report(ConditionSource::kMaintenance, std::move(all));
  ledger_ = ledger::BuildLedger(in, pod_devices_.known());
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

Status App::OnResetRequest(const status::ControlRequest& request,
                           const status::ControlServer::Answer& answer) {
  using Command = status::ControlRequest::Command;
  if (ledger_.gpus.empty()) {
    return Error(Code::kUnavailable, "the plugin has not found any GPU yet; see `ndp status`");
  }
  const maintenance::ResetInputs in = ResetInputs();
  NDP_TRY(const inventory::Gpu* gpu, maintenance::FindGpuToReset(*ledger_.machine, request.gpu));
  const std::string name = "GPU " + std::to_string(gpu->index);
  doc::Value reply = doc::MapOf({{"gpu", gpu->uuid},
                                 {"index", gpu->index},
                                 {"losesMig", !gpu->mig.empty() && !in.restores_mig(*gpu)},
                                 {"restoresMig", !gpu->mig.empty() && in.restores_mig(*gpu)}});
  if (request.command == Command::kResetPlan) {
    resets_.Plan(in, *gpu, pod_devices_.names(), [reply, answer](const auto& plan) mutable {
      reply.Set("steps", std::vector<doc::Value>(plan.steps.begin(), plan.steps.end()));
      reply.Set("obstacles", std::vector<doc::Value>(plan.obstacles.begin(), plan.obstacles.end()));
      answer(reply);
    });
    return {};
  }
  if (request.command == Command::kReset) {
    NDP_TRY(resets_.Request(in, *gpu).Context(name + " is not reset"));
  } else if (request.command == Command::kResetCancel) {
    NDP_TRY(resets_.Cancel(*gpu).Context(name));
  } else {
    NDP_TRY(const maintenance::ResetProgress progress, resets_.Progress(*gpu));
    reply.Set("state", maintenance::ResetStateName(progress.state));
    reply.Set("message", progress.message);
  }
  answer(reply);
  return {};
}

}  // namespace ndp::app
