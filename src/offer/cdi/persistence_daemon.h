// Asks nvidia-persistenced which GPUs it holds. NVML learns that only through the daemon's socket
// in its own root, which a container lacks, or loses when the daemon restarts. The daemon answers
// from its memory, so this makes no driver call. One thread.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "os/host_fs.h"
#include "os/unique_fd.h"

namespace ndp::cdi {

class PersistenceDaemon {
 public:
  // The PCI addresses of the GPUs in persistence mode; none if no daemon listens below `roots`.
  // `host` has /proc. If the daemon is busy, this waits only briefly and only once, and returns the
  // last answer.
  std::set<std::string> Ask(const std::vector<os::HostFs>& roots, const os::HostFs& host);
  bool was_asked() const { return was_asked_; }

 private:
  void SendQuestions(const os::HostFs& host);
  void ReadAnswers(int patience_ms);

  // It stays open until all answers have come: the daemon dies if it writes to a closed one.
  os::UniqueFd connection_;
  std::vector<std::string> asked_;
  std::string received_;
  std::set<std::string> held_;
  bool was_asked_ = false;
};

}  // namespace ndp::cdi
