// Writes, locks and identifies files. Any thread.
#pragma once

#include <sys/types.h>

#include <cstdint>
#include <filesystem>
#include <string_view>

#include "base/clock.h"
#include "base/result.h"
#include "os/unique_fd.h"

namespace ndp::os {

struct WriteOptions {
  mode_t mode = 0644;  // the umask does not change it
  bool sync = false;   // for files that must survive a power failure
};

// Replaces the file in one step, so that readers see either the old or the new content. Does
// nothing if the file already has this content and mode. Returns whether it was written. The
// temporary file is ".name.RANDOM" in the same directory.
Result<bool> AtomicWriteFile(const std::filesystem::path& path, std::string_view content,
                             WriteOptions options = {});

// Writes a file that a person has named, which may be /dev/stdout. Follows links. Writes into
// devices, pipes and open files instead of replacing them: to replace /dev/null would break the
// machine. Replaces a regular file as AtomicWriteFile does, and creates its directory. Blocks while
// a pipe has no reader.
Status WriteNamedFile(const std::filesystem::path& path, std::string_view content);

// Creates the directory and its parents if they are missing, all with mode 0755, whatever the umask
// is.
Status MakeDirectory(const std::filesystem::path& directory);

// The lock lasts until this is destroyed. The file stays.
class FileLock {
 public:
  // Both fail at once with kUnavailable if another process, or another FileLock, holds the lock.
  static Result<FileLock> Acquire(const std::filesystem::path& path);
  // Locks the directory itself, without a file.
  static Result<FileLock> OfDirectory(const std::filesystem::path& directory);
  // A child process that inherits it holds the lock too.
  int fd() const { return fd_.get(); }

 private:
  explicit FileLock(UniqueFd fd) : fd_(std::move(fd)) {}
  UniqueFd fd_;
};

// Whether a FileLock on this file is held. A killed process holds none.
bool IsLocked(const std::filesystem::path& path);

// Whether the path still leads to a directory that has been deleted, as a container's mount does.
// Such a directory stays empty for ever. False if the path leads nowhere.
bool LeadsToDeletedDirectory(const std::filesystem::path& path);

// Differs if another file was put in the place of a file. The time is needed because inode numbers
// are used again.
struct FileIdentity {
  std::uint64_t device = 0;
  std::uint64_t inode = 0;
  std::int64_t modified_ns = 0;
  bool operator==(const FileIdentity&) const = default;
};

// Of the path itself, not of a link's target.
Result<FileIdentity> Identify(const std::filesystem::path& path);

}  // namespace ndp::os
