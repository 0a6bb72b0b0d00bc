// Remembers the state of every path that a search has accessed, including missing ones, so that the
// search is repeated only if its result may differ. Each object belongs to one thread.
#pragma once

#include <sys/types.h>

#include <chrono>
#include <functional>
#include <map>
#include <string>

namespace ndp::os {

class FileSnapshot {
 public:
  // Runs `search`, and replaces the snapshot with what this thread accesses meanwhile.
  void Record(const std::function<void()>& search);
  // Costs one lstat for each path. Also true before the first Record, after a search that met an
  // I/O error, and if a file was so new that its timestamp could hide a second change.
  bool MayHaveChanged() const;

  // HostFs and DriverRoot report their accesses here. These do nothing outside of Record.
  static void BeforeLookup(const std::string& path);
  static void BeforeListing(const std::string& directory);
  static void AfterRead(const std::string& path, const std::string& content);
  static void OnError(int error);

 private:
  struct State {
    int error = 0;
    dev_t device = 0, node = 0;
    ino_t inode = 0;
    mode_t mode = 0;
    gid_t group = 0;
    // Only for regular files, links and listed directories.
    off_t size = 0;
    nlink_t links = 0;
    std::chrono::nanoseconds changed{};
    bool operator==(const State&) const = default;
  };
  static State StateOf(const std::string& path);

  std::map<std::string, State> states_;          // a listed directory ends with "/."
  std::map<std::string, std::string> contents_;  // of files whose state hides changes, as in /sys
  bool is_reliable_ = false;
};

}  // namespace ndp::os
