// Pipes and sockets with POSIX calls only. Those of the module `os` need Linux.
#pragma once

#include <poll.h>

#include <span>
#include <string>

#include "base/clock.h"
#include "base/result.h"
#include "os/unique_fd.h"

namespace ndp::kubectl {

// Both ends are closed on exec.
struct Pipe {
  os::UniqueFd reader, writer;
};
Result<Pipe> NewPipe();

// Whether a later command could not read the same content from this path, as with /dev/stdin.
bool IsPipeOrDescriptor(const std::string& path);

// Creates a directory that only this user can enter, and returns a path in it that fits a socket.
Result<std::string> NewPrivateSocketPath();
// Returns false if the directory remains, for example because the socket exists.
bool RemoveDirectoryOf(const std::string& socket_path);
// The connection does not block.
Result<os::UniqueFd> ConnectToSocket(const std::string& path);

// As poll(), which ignores negative descriptors. A signal handler ends the wait early.
void WaitForEvents(std::span<pollfd> descriptors, Duration longest);

}  // namespace ndp::kubectl
