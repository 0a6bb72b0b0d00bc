// What the real library asks the kernel only once in a session. It keeps the first answer, also if
// that is an error. Any thread.
#pragma once

#include <map>
#include <mutex>
#include <optional>
#include <utility>

#include "sim_state/functions.h"

namespace ndp::sim {

class SessionMemory {
 public:
  // `what` is the number of a function. `index` is a GPU's.
  std::optional<Return> Find(unsigned what, unsigned index) const {
    const std::lock_guard lock(mutex_);
    const auto found = answers_.find({what, index});
    return found != answers_.end() ? std::optional(found->second) : std::nullopt;
  }
  void KeepFirst(unsigned what, unsigned index, Return answer) {
    const std::lock_guard lock(mutex_);
    answers_.try_emplace({what, index}, answer);
  }

 private:
  mutable std::mutex mutex_;
  std::map<std::pair<unsigned, unsigned>, Return> answers_;
};

}  // namespace ndp::sim
