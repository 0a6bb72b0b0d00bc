#include "os/file_snapshot.h"

#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/path.h"
#include "os/host_fs.h"

namespace ndp::os {
namespace {

thread_local FileSnapshot* active_snapshot = nullptr;

// Timestamps advance with the kernel's tick, and on some file systems only in whole seconds.
bool IsWithinTimestampResolution(std::chrono::nanoseconds changed) {
  using namespace std::chrono_literals;
  const auto age = std::chrono::system_clock::now().time_since_epoch() - changed;
  return std::chrono::abs(age) < (changed % 1s == 0s ? 2000ms : 20ms);
}

}  // namespace

void FileSnapshot::Record(const std::function<void()>& search) {
  states_.clear();
  contents_.clear();
  is_reliable_ = true;
  FileSnapshot* const outer = std::exchange(active_snapshot, this);
  search();
  active_snapshot = outer;
}

bool FileSnapshot::MayHaveChanged() const {
  const auto state_differs = [](const auto& known) { return StateOf(known.first) != known.second; };
  const auto content_differs = [](const auto& known) {
    return HostFs().Read(AbsoluteFrom(known.first)).value_or("") != known.second;
  };
  return !is_reliable_ || std::ranges::any_of(states_, state_differs) ||
         std::ranges::any_of(contents_, content_differs);
}

void FileSnapshot::BeforeLookup(const std::string& path) {
  if (active_snapshot == nullptr || active_snapshot->states_.contains(path)) return;
  const State& state = active_snapshot->states_[path] = StateOf(path);
  if (IsWithinTimestampResolution(state.changed)) active_snapshot->is_reliable_ = false;
}

void FileSnapshot::BeforeListing(const std::string& directory) { BeforeLookup(directory + "/."); }

void FileSnapshot::AfterRead(const std::string& path, const std::string& content) {
  if (active_snapshot != nullptr && active_snapshot->states_[path].size != std::ssize(content)) {
    active_snapshot->contents_.emplace(path, content);
  }
}

void FileSnapshot::OnError(int error) {
  if (active_snapshot != nullptr && error != ENOENT && error != ENOTDIR) {
    active_snapshot->is_reliable_ = false;
  }
}

FileSnapshot::State FileSnapshot::StateOf(const std::string& path) {
  struct stat info{};
  if (lstat(path.c_str(), &info) != 0) return {.error = errno};
  State state{.device = info.st_dev,
              .node = info.st_rdev,
              .inode = info.st_ino,
              .mode = info.st_mode,
              .group = info.st_gid};
  // Unrelated entries come and go all the time in directories such as /run.
  if (S_ISREG(info.st_mode) || S_ISLNK(info.st_mode) || path.ends_with("/.")) {
    state.size = info.st_size;
    state.links = info.st_nlink;
#ifdef __APPLE__
    const timespec changed = info.st_ctimespec;
#else
    const timespec changed = info.st_ctim;
#endif
    state.changed =
        std::chrono::seconds(changed.tv_sec) + std::chrono::nanoseconds(changed.tv_nsec);
  }
  return state;
}

}  // namespace ndp::os
