// What the programs of ndp-kube have in common: each works for one node, and watches its labels.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "config/option.h"
#include "config/settings.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_watch.h"
#include "os/event_loop.h"

namespace ndp::agent {

Result<std::unique_ptr<kube::ApiClient>> ConnectApi(os::EventLoop& loop, const Clock& clock,
                                                    const config::Settings& settings);

// Calls `changed` with the node's metadata, at the start and whenever the Node object has changed.
// Logs each new error, and calls `failed`. `whole`, if it is given, gets the whole object first.
std::unique_ptr<kube::ApiWatch> WatchNode(
    kube::ApiClient& api, const std::string& node,
    std::function<void(const doc::Value& metadata)> changed, std::function<void()> failed = [] {},
    std::function<void(const doc::Value& node)> whole = nullptr);

struct NodeProgram {
  const config::Settings& settings;
  os::EventLoop& loop;
  const Clock& clock;
  kube::ApiClient& api;
  std::optional<Error> error = {};  // set it and stop the loop to end the program with an error
  // If set, the first signal calls this instead of stopping the loop.
  std::function<void()> finish = nullptr;
};

// Reads the options and runs the loop until SIGTERM. The object that `start` returns lives as long.
int RunNodeProgram(config::Program program, const std::string& name,
                   const std::vector<std::string>& args,
                   const std::function<Result<std::shared_ptr<void>>(NodeProgram&)>& start);

}  // namespace ndp::agent
