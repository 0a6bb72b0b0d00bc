#include "mps/control_log.h"

#include <fnmatch.h>

#include <algorithm>
#include <utility>

#include "base/text.h"

namespace ndp::mps {
namespace {

// "NEW CLIENT 4711 from user 0: …" or "NEW SERVER 5070: Ready"
std::string NewPid(std::string_view line) {
  const auto words = Split(line.substr(0, line.find(':')), ' ');
  return words.size() > 2 && ParseUnsigned(words[2]) ? std::string(words[2]) : "";
}

// Other lines about a client may report a fault, so they are not guessed from single words.
bool IsRoutine(const std::string& line) {
  static constexpr const char* kPatterns[] = {
      "User did not send valid credentials",
      "NEW CLIENT * from user *: Server already exists",
      "NEW CLIENT * from user *: Server is not ready, push client to pending list",
      "Device * is associated",
      "Status of client {*} is ACTIVE",
      "Client Priority set to *",
      "Client *[0-9] disconnected",
      // Driver 580. Status 806 means that the client has closed its connection.
      "Received new client request for {*}",
      "Client {*} connected",
      "Creating worker thread for client {*}",
      "Server failed to rece*e command with status 806, assuming client {*} exit",
      "Client {*} exiting. Number of active client contexts is *",
      // Drivers 535 and 550.
      "Received new client request",
      "Worker created",
      "Creating worker thread",
      "Receive command failed, assuming client exit",
      "Client {*} exit",
      "Client disconnected. Number of active client contexts is *",
      "Client process disconnected",
  };
  return std::ranges::any_of(
      kPatterns, [&](const char* pattern) { return fnmatch(pattern, line.c_str(), 0) == 0; });
}

}  // namespace

// "[2026-12-17 18:58:59.788 Control  5016] Server 5070 exited with status 1"
std::optional<LogEvent> ControlLog::Read(std::string_view line) {
  using Kind = LogEvent::Kind;
  bool from_control = false;
  if (const auto end = line.find("] "); line.starts_with('[') && end != line.npos) {
    from_control = line.substr(0, end).contains(" Control ");
    line.remove_prefix(end + 2);
  }
  if (Trim(line).empty() || line.starts_with("Accepting connection")) return std::nullopt;
  if (line == "NEW UI" || line == "UI closed") {
    in_commands_ = line == "NEW UI";
    return std::nullopt;
  }
  // Clients can send commands too, and the echo has their text.
  if (line.starts_with("Cmd:") || line.starts_with("Unknown command")) return std::nullopt;

  LogEvent event{.text = std::string(line)};
  if (line.starts_with("NEW CLIENT")) {
    event.kind = Kind::kNewClient;
    event.pid = NewPid(line);
  } else if (line.starts_with("Starting new server")) {
    server_ready_ = false;
  } else if (line.starts_with("NEW SERVER") && line.ends_with("Ready")) {
    event.kind = Kind::kServerReady;
    event.pid = NewPid(line);
    server_ready_ = true;
  } else if (line.starts_with("Server ") && line.contains("exited with status")) {
    event.cause = std::exchange(cause_, "");
    if (!line.ends_with("status 0")) {
      event.kind = server_ready_ ? Kind::kServerFailed : Kind::kServerDidNotStart;
    } else if (!exit_announced_) {  // the control daemon reports status 0 after a signal too
      event.kind = server_ready_ ? Kind::kServerKilled : Kind::kServerDidNotStart;
      if (event.cause.empty()) event.cause = "it was killed or has crashed";
    }
    exit_announced_ = false;
  } else if (line.starts_with("Created named shared memory region /")) {
    shared_memory_file_ = Trim(line.substr(line.rfind('/') + 1));
  } else if (!from_control && line.starts_with("Exiting")) {
    exit_announced_ = true;
  } else if (line.starts_with("Failed to start") || line.contains("error while loading")) {
    cause_ = line;
  } else if (line.contains("fatal") || (line.contains("FAULT") && line != "FAULT")) {
    event.kind = Kind::kFault;  // "FAULT" alone answers get_server_status
  } else if (from_control && in_commands_ && !line.starts_with("Exit with status")) {
    return std::nullopt;
  }
  event.is_routine = event.kind != Kind::kFault && IsRoutine(event.text);
  return event;
}

}  // namespace ndp::mps
