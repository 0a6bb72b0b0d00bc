// kubectl as a child, and what it prints. Loop thread only.
#pragma once

#include <sys/types.h>

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "kubectl/access/progress.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::kubectl {

// Unlike an os::Child, it ends with this process even after SIGKILL: it holds the user's login.
class KubectlProcess {
 public:
  KubectlProcess(os::EventLoop& loop, Progress& progress) : loop_(loop), progress_(progress) {}
  ~KubectlProcess();
  KubectlProcess(const KubectlProcess&) = delete;
  KubectlProcess& operator=(const KubectlProcess&) = delete;

  // Both run the loop, and fail with kNotFound if there is no kubectl in PATH.
  // Until kubectl has ended. Returns its stdout.
  Result<std::string> Output(const std::vector<std::string>& args);
  // Until it has printed a line with `sign`. From then on, what a login command prints goes to our
  // stderr, and with `verbose` also kubectl's log.
  Status StartUntil(const std::vector<std::string>& args, std::string sign, bool verbose);

  // Without its time and place.
  std::string LastLogLine();

 private:
  Status Start(const std::vector<std::string>& args, int stdout_fd);
  void Read();
  void OnLine(std::string_view line, bool whole);
  Status Wait();

  os::EventLoop& loop_;
  Progress& progress_;
  pid_t pid_ = -1;
  std::string sign_, complaints_, last_log_line_;
  bool ready_ = false, verbose_ = false;
  os::UniqueFd messages_;
  os::EventLoop::Handle watch_;  // until kubectl has closed messages_
};

}  // namespace ndp::kubectl
