// Follows the output of `nvidia-cuda-mps-control -f`. Its servers write into the same output, and
// there are no log files.
#pragma once

#include <optional>
#include <string>
#include <string_view>

namespace ndp::mps {

struct LogEvent {
  enum class Kind {
    kOther,
    kNewClient,
    kServerReady,
    kFault,
    kServerFailed,
    kServerKilled,
    kServerDidNotStart,
  };
  Kind kind = Kind::kOther;
  std::string text;   // without time and writer
  std::string cause;  // of a failure, usually in the server's words; empty if it is unknown
};

class ControlLog {
 public:
  // nullopt for the echo of commands and their answers.
  std::optional<LogEvent> Read(std::string_view line);
  // Whether a front end is connected. The control daemon then turns all others away.
  bool in_commands() const { return in_commands_; }

 private:
  bool in_commands_ = false;
  bool server_ready_ = false;
  bool exit_announced_ = false;
  std::string cause_;
};

}  // namespace ndp::mps
