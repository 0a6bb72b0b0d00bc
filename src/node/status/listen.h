// Listening sockets for --listen-address. Private to this module.
#pragma once

#include <optional>
#include <vector>

#include "base/result.h"
#include "config/settings.h"
#include "os/unique_fd.h"
#include "os/unix_socket.h"

namespace ndp::status {

struct Listening {
  std::vector<os::UniqueFd> tcp;  // a name may have several addresses
  std::optional<os::UnixSocketFile> unix_socket;
  int port = 0;
};

Result<Listening> Listen(const config::ListenAddress& address);

}  // namespace ndp::status
