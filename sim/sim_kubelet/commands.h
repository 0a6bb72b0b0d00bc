// Commands to a running kubelet stand-in: one JSON object a line, each answered by one.
//
//   {"command":"allocate","resource":"nvidia.com/gpu","count":2,"pod":"mine"}
//   {"ok":true,"devices":["GPU-...","GPU-..."],"response":{"envs":{...},...}}
//   {"ok":false,"error":"..."}
#pragma once

#include <filesystem>
#include <memory>
#include <string>

#include "base/result.h"
#include "sim_kubelet/kubelet.h"
#include "sim_kubelet/listener.h"

namespace ndp::sim {

// All commands with their fields.
std::string CommandHelp();

// Serves kControlSocket in the kubelet's directory. Each connection has a thread, which may live as
// long as the process.
Result<std::unique_ptr<Listener>> ServeCommands(const std::filesystem::path& directory,
                                                Kubelet& kubelet);

// Sends one command, a JSON object or only its name. kInvalidArgument: it is not sent. Returns the
// answer.
Result<std::string> SendCommand(const std::filesystem::path& directory, const std::string& command);

}  // namespace ndp::sim
