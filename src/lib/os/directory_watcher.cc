#include "os/directory_watcher.h"

#include <sys/inotify.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <utility>
#include <vector>

#include "base/result.h"

namespace ndp::os {
namespace {

// Always the same events, because a directory can be watched both for itself and as the parent of
// another one.
constexpr std::uint32_t kEvents = IN_CREATE | IN_MOVED_TO | IN_DELETE | IN_MOVED_FROM |
                                  IN_CLOSE_WRITE | IN_DELETE_SELF | IN_MOVE_SELF | IN_ONLYDIR;

DirectoryChange ToChange(std::uint32_t mask) {
  if ((mask & IN_CREATE) != 0) return DirectoryChange::kCreated;
  if ((mask & IN_MOVED_TO) != 0) return DirectoryChange::kMovedIn;
  if ((mask & (IN_DELETE | IN_MOVED_FROM)) != 0) return DirectoryChange::kVanished;
  return DirectoryChange::kWritten;
}

std::filesystem::path Clean(const std::filesystem::path& directory) {
  const auto clean = std::filesystem::absolute(directory).lexically_normal();
  return clean.has_filename() ? clean : clean.parent_path();  // a trailing slash
}

}  // namespace

DirectoryWatch::DirectoryWatch(DirectoryWatcher& watcher, std::filesystem::path directory,
                               Callback callback)
    : watcher_(watcher),
      directory_(std::move(directory)),
      callback_(std::make_shared<const Callback>(std::move(callback))) {}

DirectoryWatch::~DirectoryWatch() {
  watcher_.watches_.erase(id_);
  watcher_.RemoveUnused(watch_);
  watcher_.RemoveUnused(parent_);
}

std::unique_ptr<DirectoryWatch> DirectoryWatcher::Watch(const std::filesystem::path& directory,
                                                        DirectoryWatch::Callback callback) {
  std::unique_ptr<DirectoryWatch> watch(
      new DirectoryWatch(*this, Clean(directory), std::move(callback)));
  watch->id_ = ++last_id_;
  watches_.emplace(watch->id_, watch.get());
  Begin(*watch);
  return watch;
}

void DirectoryWatcher::Begin(DirectoryWatch& watch) {
  int error = 0;
  if (!fd_) {
    fd_.Reset(inotify_init1(IN_NONBLOCK | IN_CLOEXEC));
    if (fd_) {
      ready_ = loop_.Watch(fd_.get(), EventLoop::Ready::kRead, [this] { Read(); });
    } else {
      error = errno;
    }
  }
  if (fd_) {
    Arm(watch);
    if (watch.watch_ < 0) error = errno;
  }
  watch.failed_ = error != 0;
  if (error == 0) return;
  trouble_ = "inotify: " + ErrnoError(error, "watch " + watch.directory_.string()).message();
  // The kernel's error texts for these limits are misleading.
  if (error == EMFILE) trouble_ += " (fs.inotify.max_user_instances, or the limit of open files)";
  if (error == ENOSPC) trouble_ += " (fs.inotify.max_user_watches)";
  if (!poll_timer_) poll_timer_ = loop_.Every(poll_, [this] { Poll(); });
}

int DirectoryWatcher::Add(const std::filesystem::path& directory) {
  return inotify_add_watch(fd_.get(), directory.c_str(), kEvents);
}

void DirectoryWatcher::RemoveUnused(int id) {
  if (id < 0) return;
  const bool used = std::ranges::any_of(watches_, [id](const auto& entry) {
    return entry.second->watch_ == id || entry.second->parent_ == id;
  });
  if (!used) inotify_rm_watch(fd_.get(), id);
}

// Watches the directory, or its nearest ancestor that exists. Sets errno if that fails.
void DirectoryWatcher::Arm(DirectoryWatch& watch) {
  while (true) {
    std::filesystem::path target = watch.directory_;
    std::filesystem::path missing;
    int id = -1;
    while (true) {
      id = Add(target);
      if (id >= 0 || (errno != ENOENT && errno != ENOTDIR) || target == target.root_path()) break;
      missing = std::exchange(target, target.parent_path());
    }
    const int error = errno;
    const std::pair old(std::exchange(watch.watch_, id), std::exchange(watch.parent_, -1));
    watch.watching_ = id >= 0 && missing.empty();
    // A directory reports its removal only when nothing uses it any more, and a socket that was
    // bound in it does. Its parent always reports it.
    if (watch.watching_ && watch.directory_ != watch.directory_.root_path()) {
      watch.parent_ = Add(watch.directory_.parent_path());
    }
    RemoveUnused(old.first);
    RemoveUnused(old.second);
    errno = error;
    // The missing directory may have appeared in the meantime.
    std::error_code ignored;
    if (id < 0 || missing.empty() || !std::filesystem::is_directory(missing, ignored)) return;
  }
}

bool DirectoryWatcher::Handle(DirectoryWatch& watch, int id, std::uint32_t mask, const char* name) {
  const bool gone = (mask & (IN_DELETE_SELF | IN_MOVE_SELF | IN_IGNORED | IN_UNMOUNT)) != 0;
  if (id == watch.parent_) {
    if ((mask & IN_IGNORED) != 0) watch.parent_ = -1;
    const bool directory_went = (mask & (IN_DELETE | IN_MOVED_FROM)) != 0;
    if (!directory_went || watch.directory_.filename() != name) return false;
    Begin(watch);
    return true;
  }
  if (!gone && watch.watching_) {
    const auto callback = watch.callback_;  // it may destroy the watch
    if (*name != '\0') (*callback)(ToChange(mask), name);
    return false;
  }
  const bool before = watch.watching_;
  if ((mask & IN_IGNORED) != 0) watch.watch_ = -1;  // removed by the kernel
  Begin(watch);
  // The directory, or one above it, has come and gone again before we could watch it.
  const bool missed = watch.watch_ == id && (mask & IN_ISDIR) != 0 &&
                      (mask & (IN_CREATE | IN_MOVED_TO)) != 0 &&
                      std::ranges::count(watch.directory_, std::filesystem::path(name)) > 0;
  return before || watch.watching_ || missed;
}

void DirectoryWatcher::Read() {
  alignas(inotify_event) char buffer[16 * 1024];
  const ssize_t size = read(fd_.get(), buffer, sizeof buffer);
  std::vector<std::uint64_t> look_again;  // a callback may end any watch
  for (ssize_t at = 0; at < size;) {
    inotify_event event;
    std::memcpy(&event, buffer + at, sizeof event);
    const char* name = event.len > 0 ? buffer + at + sizeof event : "";
    at += static_cast<ssize_t>(sizeof event + event.len);
    const bool lost = (event.mask & IN_Q_OVERFLOW) != 0;
    std::vector<std::uint64_t> concerned;
    for (const auto& [id, watch] : watches_) {
      if (lost || watch->watch_ == event.wd || watch->parent_ == event.wd) concerned.push_back(id);
    }
    for (const std::uint64_t id : concerned) {
      const auto watch = watches_.find(id);
      if (watch == watches_.end()) continue;
      if (!lost && !Handle(*watch->second, event.wd, event.mask, name)) continue;
      if (std::ranges::find(look_again, id) == look_again.end()) look_again.push_back(id);
    }
  }
  for (const std::uint64_t id : look_again) {
    const auto watch = watches_.find(id);
    if (watch == watches_.end()) continue;
    const auto callback = watch->second->callback_;
    (*callback)(DirectoryChange::kLookAgain, {});
  }
}

void DirectoryWatcher::Poll() {
  std::vector<std::uint64_t> polled;
  for (const auto& [id, watch] : watches_) {
    if (watch->failed_) polled.push_back(id);
  }
  trouble_.clear();
  for (const std::uint64_t id : polled) {
    const auto watch = watches_.find(id);
    if (watch == watches_.end()) continue;
    Begin(*watch->second);
    const auto callback = watch->second->callback_;
    (*callback)(DirectoryChange::kLookAgain, {});
  }
  if (trouble_.empty()) poll_timer_.Cancel();
}

}  // namespace ndp::os
