// Runs work in a forked process, so that a hang or a crash becomes an error. The caller must have
// no threads.
#pragma once

#include <sys/types.h>

#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/result.h"
#include "doc/value.h"
#include "os/process.h"
#include "os/unique_fd.h"

namespace ndp::selftest {

// From now on ^C, SIGTERM and SIGHUP only end the waits of this module, so that it can clean up.
void CatchInterrupts();
bool Interrupted();
// While `work` runs, waits go on in spite of an interrupt.
void WithoutInterrupts(const std::function<void()>& work);

// Calls `done` until it returns true. kDeadlineExceeded after `limit`, which `what` describes.
Status WaitUntil(const std::function<bool()>& done, Duration limit, std::string_view what);

class ForkedProcess {
 public:
  // The child ends with status 0 after `work`. It gets `death_signal` if we are killed.
  static Result<ForkedProcess> Start(const std::function<void()>& work, int death_signal);
  ForkedProcess(ForkedProcess&& other) noexcept;
  // Kills it. Waits only briefly, because a process that hangs in the driver never ends.
  ~ForkedProcess();

  void Signal(int signal) const;
  // Not set while it runs.
  std::optional<os::ExitStatus> Ended();
  // The last line of its output, in quotes and after a colon. Empty if there is none.
  std::string LastWords() const;

 private:
  ForkedProcess(pid_t pid, os::UniqueFd output) : pid_(pid), output_(std::move(output)) {}

  pid_t pid_;
  os::UniqueFd output_;
  std::optional<os::ExitStatus> ended_;
};

// These two are for the child of RunInChild, also after an exec.
// Names what comes next, for the error. The time limit begins again.
void BeginStep(std::string_view what);
void SendValue(const doc::Value& value);

// Calls `on_value` for each value that `work` sends. kDeadlineExceeded if a step takes longer than
// `limit`.
Status RunInChild(Duration limit, const std::function<void()>& work,
                  const std::function<void(const doc::Value&)>& on_value);
// For work that sends one value.
Result<doc::Value> AskChild(Duration limit, const std::function<void()>& work);

}  // namespace ndp::selftest
