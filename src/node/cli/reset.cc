// `ndp reset`. The plugin does the work, so the reset goes on if this command ends.
#include <fmt/format.h>

#include <cstdio>
#include <thread>

#include "base/one_line.h"
#include "cli/command.h"
#include "cli/control.h"
#include "report/advice_text.h"

namespace ndp::cli {
namespace {

using ResetCommand = status::ControlRequest::Command;

constexpr Duration kProgressPoll = std::chrono::milliseconds(250);
// Long enough for a restart of the plugin.
constexpr Duration kSilenceLimit = std::chrono::minutes(1);

int PrintResetPlan(const std::string& gpu, const status::ResetAnswer& plan) {
  const auto steps = plan.steps.value_or(std::vector<std::string>());
  const auto obstacles = plan.obstacles.value_or(std::vector<std::string>());
  if (!steps.empty()) fmt::print("A reset of {} would:\n", gpu);
  for (const std::string& step : steps) fmt::print("{}", Wrap("- " + step, 2));
  if (obstacles.empty() && plan.warning.empty())
    fmt::print("ndp sees nothing that prevents the reset.\n");
  if (!obstacles.empty()) fmt::print("In the way:\n");
  for (const std::string& each : obstacles)
    fmt::print("{}", report::WrapAdvice("- " + args::ForReader(each), 2));
  if (!plan.warning.empty()) fmt::print("{}", Wrap("Warning: " + plan.warning, 2));
  return obstacles.empty() ? kOk : kFailed;
}

Status FollowReset(const std::string& kubelet_socket, const std::string& uuid,
                   const std::string& gpu) {
  const SystemClock clock;
  MonoTime answered = clock.Now();
  std::string shown;
  while (true) {
    std::fflush(stdout);
    std::this_thread::sleep_for(kProgressPoll);
    const auto answer =
        AskReset(kubelet_socket, {.command = ResetCommand::kResetProgress, .gpu = uuid});
    if (!answer.ok()) {
      if (clock.Now() - answered < kSilenceLimit) continue;
      return answer.error().WithContext("the reset is stored, but its state is not known");
    }
    answered = clock.Now();
    using State = status::ResetAnswer::State;
    const std::string& message = answer->message;
    if (answer->state == State::kFailed || answer->state == State::kNone)
      return Error(Code::kInternal, message);
    if (!message.empty() && std::exchange(shown, message) != message) {
      fmt::print("{}: {}\n", gpu, args::ForReader(OneLine(message)));
    }
    if (answer->state == State::kDone) return {};
  }
}

}  // namespace

int RunReset(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(name,
                      "Resets a GPU as soon as no pod holds it, checks it, and makes it "
                      "allocatable again. The command never deletes a pod or kills a process.");
  arguments.Examples({{"ndp reset 3 --dry-run", "show the steps, and what would prevent the reset"},
                      {"ndp reset 3", "reset GPU 3, and show the progress"}});
  std::string kubelet_socket;
  status::ControlRequest request{.command = ResetCommand::kReset};
  bool dry_run = false;
  bool no_wait = false;
  bool cancel = false;
  arguments.Required("GPU", request.gpu, "index, UUID or PCI address");
  arguments.Flag("--dry-run", dry_run,
                 "change nothing; exit status 1 if something prevents the reset");
  arguments.Flag("--no-wait", no_wait, "return immediately; `ndp status` shows the progress");
  arguments.Flag("--cancel", cancel, "cancel a pending reset");
  AddSocketOption(arguments, kubelet_socket);
  if (const auto status = arguments.Parse(args)) return *status;
  if (dry_run && cancel) return RefuseArguments(name, "give either --dry-run or --cancel");
  if (dry_run) request.command = ResetCommand::kResetPlan;
  if (cancel) request.command = ResetCommand::kResetCancel;

  const auto answer = AskReset(kubelet_socket, request);
  if (!answer.ok()) return Fail(name, answer.error());
  const std::string gpu = fmt::format("GPU {}", answer->index);
  if (cancel) {
    fmt::print("{}: the reset is cancelled\n", answer->gpu.empty() ? request.gpu : gpu);
    return kOk;
  }
  if (answer->loses_mig) {
    fmt::print("{}: a reset destroys its MIG devices, and you must recreate them\n", gpu);
  } else if (answer->restores_mig) {
    fmt::print("{}: a reset destroys its MIG devices, and ndp recreates them\n", gpu);
  }
  if (dry_run) return PrintResetPlan(gpu, *answer);
  fmt::print(
      "{} takes no new pods. The reset continues without this command; --cancel cancels it.\n",
      gpu);
  if (no_wait) return kOk;
  const Status done = FollowReset(kubelet_socket, answer->gpu, gpu).Context(gpu);
  if (done.ok()) return kOk;
  const std::string failure = args::ForReader(done.error().message());
  fmt::print(stderr, "{}: {}", name, report::WrapAdvice(failure, 2, /*width=*/0));
  return kFailed;
}

}  // namespace ndp::cli
