// The commands for an MPS control daemon, and what its answers mean. Pure, any thread.
//
// A command that fails often prints nothing, so a limit counts only when it was read back. Each
// list of commands here prints at least one line, so an empty answer means that it did not arrive.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "mps/spec.h"

namespace ndp::mps {

inline constexpr const char* kServerListCommands =
    "get_default_active_thread_percentage\nget_server_list\n";

// Sets the limits for new clients, also on the servers that run (PIDs).
std::string LimitCommands(const Spec& spec, const std::vector<std::string>& servers);

// Reads the limits back, and asks the servers for their state and their clients.
std::string StatusCommands(const Spec& spec, const std::vector<std::string>& servers);

struct ControlStatus {
  std::vector<std::string> clients;  // PIDs
  bool fault = false;                // of a server
  // A server did not answer: it is starting, has just ended, or serves another command. Its limits
  // and clients are not known.
  bool busy = false;
  std::optional<int> percent;  // the lowest compute limit of the daemon and its servers
  std::string wrong_limit;     // the first one that differs from the spec; empty: none
  // wrong_limit is about a server that has limits for only some of the GPUs.
  bool server_lacks_gpus = false;
};
// `text`: the answer to StatusCommands with the same arguments.
ControlStatus ParseStatus(std::string_view text, const Spec& spec,
                          const std::vector<std::string>& servers);

// The lines that are numbers.
std::vector<std::string> ParsePids(std::string_view text);

}  // namespace ndp::mps
