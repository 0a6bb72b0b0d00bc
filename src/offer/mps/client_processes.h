// The processes that use GPUs through MPS. They belong to tenants, so we learn about them only from
// the kernel's own files. Never open a path below a client's root: its links resolve in ours.
#pragma once

#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "os/host_fs.h"

namespace ndp::mps {

// "2 clients: 4711 (pod UID), 4712 (pod unknown)". Other tenants read this in their events, so it
// has no names. It must end a message; see WithoutUnsafeClients. `proc` is a /proc.
std::string DescribeClients(std::span<const std::string> pids,
                            const os::HostFs& proc = os::HostFs("/proc"));

// Cuts a message after its first "N client(s)", unless DescribeClients can have written the rest.
// Releases up to 0.12 have put text there that a pod could choose, including files of the node.
std::string WithoutUnsafeClients(std::string_view message);

// The processes that have connected to one control daemon. Unlike its own list, this is known while
// it does not answer.
class ConnectedClients {
 public:
  explicit ConnectedClients(os::HostFs proc = os::HostFs("/proc")) : proc_(std::move(proc)) {}

  // Ignores a process that has exited, or that our PID namespace does not show.
  void Add(const std::string& pid);
  // The PIDs of those that have not exited, the newest first. A zombie has exited, and so has a
  // process whose PID now belongs to another one.
  std::vector<std::string> Running() const;

 private:
  struct Process {
    std::string pid, start_time;
  };
  bool HasExited(const Process& process) const;

  os::HostFs proc_;
  std::vector<Process> processes_;
};

}  // namespace ndp::mps
