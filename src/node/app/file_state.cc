#include "app/file_state.h"

#include "config/load.h"

namespace ndp::app {

FileState NextFileState(FileState file, const FileCheck& check) {
  const std::string error = check.error ? check.error->message() : "";
  if (check.was_in_use && file.is_held()) {  // the held file is newer
    file.error = error;
    return file;
  }
  if (check.verdict.kind == Verdict::Kind::kLacks) {
    return {.state = FileState::State::kLacks,
            .error = error,
            .held_text = check.text,
            .lack = check.verdict.lack};
  }
  if (check.verdict.kind == Verdict::Kind::kUnknown) {
    // An outage does not lift a refusal.
    if (file.Holds(check.text)) return file;
    return {.state = FileState::State::kWaitsForDriver, .held_text = check.text};
  }
  if (!check.error) return {.state = FileState::State::kInUse};
  const bool is_late = check.error->code() == config::kAgentIsLate;
  return {.state = is_late ? FileState::State::kAwaitsAgent : FileState::State::kInvalid,
          .error = error};
}

}  // namespace ndp::app
