// The signals and limits of this process, and its children.
#pragma once

#include <sys/types.h>

#include <csignal>
#include <cstdint>
#include <functional>
#include <initializer_list>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::os {

// For EventLoop::OnSignal. Call it before the first thread starts, because threads inherit the
// mask. Returns the old mask.
sigset_t BlockSignals(std::initializer_list<int> signals);
void RestoreSignals(const sigset_t& mask);

// Raises the limit of open files to what a busy node can need. An error if it stays below `least`:
// gRPC aborts if it gets no descriptor.
Status RaiseFileLimit(std::uint64_t least);
// Lowers the soft and the hard limit to that number, also for later children. When NVML connects
// to nvidia-persistenced, it allocates 52 bytes for each file of the hard limit, and never frees
// them.
void LowerFileLimit();

struct ExitStatus {
  int code = 0;
  int signal = 0;  // that ended it, or 0
  bool ok() const { return code == 0 && signal == 0; }
  std::string Text() const;  // "exit code 3", "signal 9 (Killed)"
};

struct SpawnOptions {
  std::vector<std::string> argv;  // argv[0] is a path, or a name in PATH
  // "KEY=value"; without it the child inherits ours.
  std::optional<std::vector<std::string>> environment = std::nullopt;
  int stdin_fd = -1;  // -1: /dev/null
  // -1: the child writes to ours.
  int stdout_fd = -1;
  int stderr_fd = -1;
  // A process group of its own: it does not get the terminal's ^C, and Signal reaches its children.
  // When the child has ended, what is left of the group is killed.
  bool own_group = false;
};

// A running child. Loop thread only.
class Child {
 public:
  // Kills the child if it still runs.
  ~Child();
  Child(const Child&) = delete;
  Child& operator=(const Child&) = delete;

  pid_t pid() const { return pid_; }
  bool running() const { return running_; }
  // Does nothing if the child has ended.
  void Signal(int signal);

 private:
  friend Result<std::unique_ptr<Child>> Spawn(EventLoop&, const SpawnOptions&,
                                              std::function<void(ExitStatus)>);
  friend EventLoop::Handle ReapOrphans(EventLoop&);
  Child(pid_t pid, bool own_group, std::function<void(ExitStatus)> on_exit);
  void Reap();

  pid_t pid_;
  UniqueFd fd_;  // readable when the child has ended
  bool own_group_;
  bool running_ = true;
  std::function<void(ExitStatus)> on_exit_;
  EventLoop::Handle watch_;
};

// Starts a child. `on_exit` runs on the loop when the child has ended, and may destroy the Child.
// It does not run if the Child is destroyed before.
Result<std::unique_ptr<Child>> Spawn(EventLoop& loop, const SpawnOptions& options,
                                     std::function<void(ExitStatus)> on_exit);

// The first process of a container inherits every process whose parent has ended. This reaps them
// while the handle lives. Call it on the main thread, which must then start children only with
// Spawn. SIGCHLD must be blocked, see BlockSignals.
[[nodiscard]] EventLoop::Handle ReapOrphans(EventLoop& loop);

}  // namespace ndp::os
