// Requests to the running instances of the plugin.
#pragma once

#include <string>
#include <vector>

#include "base/result.h"
#include "doc/value.h"
#include "report/node_report.h"
#include "status/control_answers.h"
#include "status/control_socket.h"

namespace ndp::cli {

// The answers of all instances, which are asked at the same time; that of the newest one comes
// first. kInternal: one has refused, and says why. Otherwise none can be reached.
Result<std::vector<doc::Value>> AskAllForJson(const std::string& kubelet_socket,
                                              const status::ControlRequest& request);
template <typename Answer>
Result<std::vector<Answer>> AskAll(const std::string& kubelet_socket,
                                   const status::ControlRequest& request) {
  NDP_TRY(const auto documents, AskAllForJson(kubelet_socket, request));
  std::vector<Answer> answers;
  for (const doc::Value& each : documents) answers.push_back(status::ReadAnswer<Answer>(each));
  return answers;
}

// Asks only the newest instance that runs, because a GPU is reset once.
Result<status::ResetAnswer> AskReset(const std::string& kubelet_socket,
                                     const status::ControlRequest& request);

// The status documents of all instances. During an upgrade there are two, and the newest one that
// offers devices comes first.
Result<std::vector<doc::Value>> AskStatus(const std::string& kubelet_socket);
// The first of them.
Result<report::NodeReport> AskReport(const std::string& kubelet_socket);

}  // namespace ndp::cli
