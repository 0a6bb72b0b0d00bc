// Questions on the control socket of a plugin. Unlike those of `cli`, they start no thread.
#pragma once

#include <filesystem>

#include "base/result.h"
#include "report/json.h"
#include "status/control_answers.h"
#include "status/control_socket.h"

namespace ndp::selftest {

// Asks the newest instance that runs in the directory. kNotFound if there is none.
inline Result<doc::Value> AskPlugin(const std::filesystem::path& directory,
                                    const status::ControlRequest& request, Duration limit) {
  NDP_TRY(const auto sockets, status::ControlSockets(directory));
  for (const std::filesystem::path& socket : sockets) {
    auto reply = status::Ask(socket, request, SystemClock(), limit);
    if (reply.ok()) return status::AnswerOfReply(*std::move(reply));
    const Code code = reply.error().code();
    if (code != Code::kUnavailable && code != Code::kNotFound) return reply;
  }
  return Error(Code::kNotFound, "no plugin runs");
}

inline Result<report::NodeReport> ReadStatus(const std::filesystem::path& directory,
                                             Duration limit) {
  NDP_TRY(const doc::Value document, AskPlugin(directory, {}, limit));
  return report::FromJson(document);
}

}  // namespace ndp::selftest
