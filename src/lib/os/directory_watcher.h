// Reports changes in directories. We always watch the directory and not a file, because files and
// sockets are replaced. One inotify instance serves all directories, because each instance costs
// milliseconds when the process ends. Loop thread only.
#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::os {

enum class DirectoryChange {
  kCreated,   // a file may still be empty, or half written: kWritten follows
  kMovedIn,   // also over an older file
  kVanished,  // deleted, or moved away
  kWritten,   // closed after writing
  kLookAgain  // anything may have changed: the directory came or went, or events were lost. No name
};

class DirectoryWatcher;

// The watch of one directory. Ends when destroyed.
class DirectoryWatch {
 public:
  ~DirectoryWatch();
  DirectoryWatch(const DirectoryWatch&) = delete;
  DirectoryWatch& operator=(const DirectoryWatch&) = delete;

 private:
  friend class DirectoryWatcher;
  using Callback = std::function<void(DirectoryChange, std::string_view name)>;
  DirectoryWatch(DirectoryWatcher& watcher, std::filesystem::path directory, Callback callback);

  DirectoryWatcher& watcher_;
  const std::filesystem::path directory_;
  const std::shared_ptr<const Callback> callback_;  // shared, because a call may destroy the watch
  std::uint64_t id_ = 0;
  bool watching_ = false;  // the directory itself, not an ancestor
  bool failed_ = false;    // so it is polled
  int watch_ = -1;         // inotify's id of the directory or of its nearest ancestor
  int parent_ = -1;        // of the directory's parent, while the directory itself is watched
};

class DirectoryWatcher {
 public:
  static constexpr Duration kPoll = std::chrono::seconds(20);

  explicit DirectoryWatcher(EventLoop& loop, Duration poll = kPoll) : loop_(loop), poll_(poll) {}
  DirectoryWatcher(const DirectoryWatcher&) = delete;
  DirectoryWatcher& operator=(const DirectoryWatcher&) = delete;

  // The directory may be missing; kLookAgain comes when it appears. If inotify fails, mostly
  // because of its limits, kLookAgain comes every `poll` until it works. The callback may destroy
  // the watch.
  std::unique_ptr<DirectoryWatch> Watch(const std::filesystem::path& directory,
                                        DirectoryWatch::Callback callback);

  // Why some directories are polled; empty if inotify works for all.
  const std::string& trouble() const { return trouble_; }

 private:
  friend class DirectoryWatch;
  void Begin(DirectoryWatch& watch);
  void Arm(DirectoryWatch& watch);
  int Add(const std::filesystem::path& directory);
  void RemoveUnused(int id);
  void Read();
  // Returns whether the callback must get kLookAgain.
  bool Handle(DirectoryWatch& watch, int id, std::uint32_t mask, const char* name);
  void Poll();

  EventLoop& loop_;
  const Duration poll_;
  std::map<std::uint64_t, DirectoryWatch*> watches_;
  std::uint64_t last_id_ = 0;
  std::string trouble_;
  UniqueFd fd_;
  EventLoop::Handle ready_;
  EventLoop::Handle poll_timer_;  // while there is trouble
};

}  // namespace ndp::os
