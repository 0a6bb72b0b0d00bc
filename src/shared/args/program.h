// Programs with sub-commands.
#pragma once

#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace ndp::args {

// Exit statuses.
inline constexpr int kOk = 0;
inline constexpr int kFailed = 1;
inline constexpr int kUsage = 2;

// If `kubectl ndp node` has started this program, the commands of ndp in the text get that form.
std::string ForReader(std::string_view text);

// Prints the error; returns kFailed.
int Fail(const std::string& name, const Error& error);

// Writes to standard output, and flushes it. If that fails, as on a full disk, it prints the error
// and returns kFailed. Otherwise, and if the reader has closed the pipe, it returns kOk.
[[nodiscard]] int Print(std::string_view name, std::string_view text);

// "ndp 0.1.0 (commit 1234567)".
std::string VersionText();

struct Command {
  std::string_view name;   // the first argument
  std::string_view alias;  // or the name of a link to the program; may be empty
  std::string_view summary;
  // Gets the name it was called by ("ndp health"), for its messages. Returns the exit status.
  int (*run)(const std::string& name, const std::vector<std::string>& args);
  bool has_loop = false;  // reads signals by an event loop
  // Separated by blanks. `ndp fence` then suggests `ndp health fence`.
  std::string_view sub_commands = {};
};

// Runs the command that the program's name or its first argument names. `program`: "ndp".
int RunProgram(std::string_view program, std::span<const Command> commands, int argc, char** argv);

}  // namespace ndp::args
