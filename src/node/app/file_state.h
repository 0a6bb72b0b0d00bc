// What has become of the newest configuration file. Pure, any thread.
#pragma once

#include <optional>
#include <string>

#include "app/verdict.h"
#include "base/result.h"

namespace ndp::app {

struct FileState {
  enum class State {
    kInUse,
    kAwaitsAgent,     // the agent has not chosen a file yet
    kInvalid,         // it cannot be loaded, does not fit the GPUs, or cannot be applied
    kLacks,           // pods would not get their GPUs
    kWaitsForDriver,  // it cannot be checked now
  };
  State state = State::kInUse;
  std::string error;  // for people; the plugin is not ready while there is one
  std::string held_text;
  std::optional<Lack> lack;  // with kLacks

  // Whether the file is valid, and is judged again when the node changes.
  bool is_held() const { return state == State::kLacks || state == State::kWaitsForDriver; }
  bool Holds(const std::string& text) const { return is_held() && held_text == text; }
};

// The result of an attempt to use a file.
struct FileCheck {
  std::string text;
  Verdict verdict;
  std::optional<Error> error;  // why it is refused
  bool was_in_use = false;     // an earlier configuration has replaced it again
};

FileState NextFileState(FileState file, const FileCheck& check);

}  // namespace ndp::app
