// Turns health.fencesFile into conditions, and the file `clear` beside it into `ndp health clear`.
// Loop thread only.
#pragma once

#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "compat/fences.h"
#include "health/machine.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/part_context.h"

namespace ndp::compat {

class FencesFile {
 public:
  struct Deps : os::PartContext {
    health::Machine& machine;
  };
  explicit FencesFile(Deps deps) : deps_(std::move(deps)) {}

  // Needs the state of the machine. An empty path means no file.
  std::vector<Condition> Update(const std::filesystem::path& path);

 private:
  void Watch();
  void ReadFences();
  void ReadClear();

  Deps deps_;
  std::filesystem::path path_;
  std::vector<ListedFence> fences_;  // of the last valid file
  std::string error_;
  os::FileIdentity cleared_;  // the file `clear` that was last applied
  bool fences_outdated_ = false, clear_outdated_ = false;
  std::unique_ptr<os::DirectoryWatch> watch_;
  os::EventLoop::Handle settle_, expiry_;
};

}  // namespace ndp::compat
