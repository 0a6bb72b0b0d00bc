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
  std::string pid;    // of a new client, or of a server that is ready; empty if the line has none
  bool is_routine = false;  // one of the lines that a client without a fault causes
};

class ControlLog {
 public:
  // nullopt for the echo of commands and their answers.
  std::optional<LogEvent> Read(std::string_view line);
  // Whether a front end is connected. The control daemon then turns all others away.
  bool in_commands() const { return in_commands_; }
  // The name of the file in /dev/shm that a server has created last. Empty if none has logged one.
  const std::string& shared_memory_file() const { return shared_memory_file_; }

 private:
  bool in_commands_ = false;
  bool server_ready_ = false;
  bool exit_announced_ = false;
  std::string cause_;
  std::string shared_memory_file_;
};

}  // namespace ndp::mps
