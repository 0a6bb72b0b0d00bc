#include "selftest/device_program.h"

#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <optional>
#include <utility>

#include "doc/json.h"
#include "selftest/child.h"
#include "selftest/driver_checks.h"
#include "selftest/kernel.h"

namespace ndp::selftest {
namespace {

// Only in the child.
void ExecProgram(const ProgramSetup& setup, const ActivePlan& plan) {
  BeginStep("the setup of the container");
  Status started = setup.prepare();
  if (started.ok()) {
    // NOLINTNEXTLINE(concurrency-mt-unsafe): the child has one thread.
    setenv("CUDA_CACHE_DISABLE", "1", /*replace=*/1);  // it would write below $HOME
    execl(setup.program.c_str(), "ndp", kKernelCommand, setup.uuid.c_str(),
          setup.alone ? "alone" : "", doc::ToJson(doc::Write(ActiveFormat(), plan)).c_str(),
          nullptr);
    started = ErrnoError(errno, "start the program");
  }
  SendValue(
      CheckToDoc({Outcome::kFailed, "", "a container would not start: " + started.error().message(),
                  "check the driver's files and device nodes with `ndp doctor`"}));
}

CheckResult ResultOfError(const Error& error, const ProgramSetup& setup) {
  if (Interrupted()) return {Outcome::kSkipped, "", error.message()};
  return {Outcome::kFailed, "", error.message(),
          error.code() == Code::kDeadlineExceeded ? setup.timeout_step : kKernelLogStep};
}

}  // namespace

void RunDeviceProgram(const SelftestOptions& options, const std::string& device,
                      const ProgramSetup& setup, const ActivePlan& plan, Checklist& list) {
  std::string subject = "kernel";
  // It waits for the next check or the end of the program, which can still hang or crash.
  std::optional<CheckResult> result;
  const auto add_result = [&] {
    CheckResult check =
        std::exchange(result, std::nullopt)
            .value_or(CheckResult{Outcome::kFailed, "", "the check has exited without a result",
                                  kKernelLogStep});
    check.name = device + " " + subject;
    const bool has_passed = check.outcome == Outcome::kPassed;
    if (subject != "kernel") {
      list.Add(std::move(check));
      return;
    }
    if (has_passed) check.message += ", " + setup.place;
    list.AddKernel(std::move(check));
    if (has_passed && plan.extent == Extent::kKernelOnly && !plan.limit.empty()) {
      list.Add({Outcome::kSkipped, device + " arithmetic, memory and copies", plan.limit,
                plan.next_step});
    }
  };
  const auto on_value = [&](const doc::Value& value) {
    if (value.is_map()) {
      result = CheckFromDoc(value);
      return;
    }
    add_result();
    subject = value.Text();
    list.Begin(device + " " + subject);
  };
  list.Begin(device + " " + subject);
  const Status ran = RunInChild(options.limit, [&] { ExecProgram(setup, plan); }, on_value);
  const bool has_failed = result && result->outcome == Outcome::kFailed;
  if (!ran.ok() && !has_failed) result = ResultOfError(ran.error(), setup);
  add_result();
}

}  // namespace ndp::selftest
