// Turns health.fencesFile into conditions, and the file `clear` beside it into `ndp health clear`.
// Loop thread only.
#pragma once

#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "compat/fences.h"
#include "config/settings.h"
#include "health/machine.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::compat {

class FencesFile {
 public:
  struct Deps : os::PartContext {
    health::Machine& machine;
  };
  explicit FencesFile(Deps deps) : deps_(std::move(deps)) {}

  // Needs the state of the machine.
  std::vector<Condition> Update(const config::Settings& settings);

 private:
  void Watch();
  void Restore(const std::filesystem::path& plugins);
  void ReadFences();
  void Accept(std::string text, std::vector<ListedFence> fences);
  void ReadClear();

  Deps deps_;
  std::filesystem::path path_;
  std::string name_;                 // for people
  std::string text_;                 // of the last valid file
  std::vector<ListedFence> fences_;  // in that text
  std::optional<store::StoredFile> saved_;
  std::string error_;
  os::FileIdentity cleared_;  // the file `clear` that was last applied
  bool fences_outdated_ = false, clear_outdated_ = false;
  std::unique_ptr<os::DirectoryWatch> watch_;
  os::EventLoop::Handle settle_, expiry_;
};

}  // namespace ndp::compat
