// kubectl as a child, and what it prints.
#pragma once

#include <sys/types.h>

#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"
#include "kubectl/access/progress.h"
#include "os/unique_fd.h"

namespace ndp::kubectl {

// Replaces this process, with no signal blocked. Returns only if that fails, with the errno.
int ExecProgram(std::string program, std::vector<std::string> args);

// The destructor kills the child, because it holds the user's login.
class KubectlProcess {
 public:
  KubectlProcess(std::string program, Progress& progress)
      : program_(std::move(program)), progress_(progress) {}
  ~KubectlProcess();
  KubectlProcess(const KubectlProcess&) = delete;
  KubectlProcess& operator=(const KubectlProcess&) = delete;

  // Both wait, and fail with kNotFound if there is no such program.
  // Until kubectl has ended. Returns its stdout.
  Result<std::string> Output(const std::vector<std::string>& args);
  // Until it has printed a line with `sign`. From then on, what a login command prints goes to our
  // stderr, and with `verbose` also kubectl's log.
  Status StartUntil(const std::vector<std::string>& args, std::string sign, bool verbose);

  // Call ReadMessages when this descriptor is readable. Negative after kubectl has closed it.
  int messages() const { return messages_.get(); }
  void ReadMessages();
  // Without its time and place.
  std::string LastLogLine();

 private:
  Status Start(const std::vector<std::string>& args, int stdout_fd);
  // Waits briefly, and reads the messages. Returns whether `other` is readable.
  bool Poll(int other);
  void OnLine(std::string_view line, bool whole);
  Status Wait();

  const std::string program_;
  Progress& progress_;
  pid_t pid_ = -1;
  std::string sign_, complaints_, last_log_line_;
  bool ready_ = false, verbose_ = false;
  os::UniqueFd messages_;
};

}  // namespace ndp::kubectl
