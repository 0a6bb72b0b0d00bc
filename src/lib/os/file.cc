#include "os/file.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <system_error>
#include <utility>

#include "os/host_fs.h"

namespace ndp::os {
namespace {

Status LockNow(int fd, const std::filesystem::path& path) {
  if (flock(fd, LOCK_EX | LOCK_NB) == 0) return {};
  if (errno == EWOULDBLOCK) {
    return Error(Code::kUnavailable, "lock " + path.string() + ": held by another process");
  }
  return ErrnoError(errno, "lock " + path.string());
}

Status WriteAll(int fd, std::string_view content) {
  while (!content.empty()) {
    const ssize_t written = write(fd, content.data(), content.size());
    if (written < 0 && errno == EINTR) continue;
    if (written < 0) return ErrnoError(errno, "write");
    content.remove_prefix(static_cast<std::size_t>(written));
  }
  return {};
}

bool HasContent(const std::filesystem::path& path, std::string_view content, mode_t mode) {
  struct stat info{};
  if (lstat(path.c_str(), &info) != 0 || !S_ISREG(info.st_mode)) return false;
  if ((info.st_mode & 07777) != mode) return false;
  if (static_cast<std::size_t>(info.st_size) != content.size()) return false;
  const auto current = HostFs().Read(std::filesystem::absolute(path).string(), content.size());
  return current.ok() && *current == content;
}

Status Fill(UniqueFd fd, std::string_view content, const WriteOptions& options) {
  NDP_TRY(WriteAll(fd.get(), content));
  if (fchmod(fd.get(), options.mode) != 0) return ErrnoError(errno, "set mode");
  if (options.sync && fsync(fd.get()) != 0) return ErrnoError(errno, "sync");
  return {};
}

// The new name is on the disk only after this.
Status SyncDirectoryOf(const std::filesystem::path& file) {
  const std::filesystem::path directory = file.parent_path() / ".";
  const UniqueFd fd(open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (fd && (fsync(fd.get()) == 0 || errno == EINVAL)) return {};
  return ErrnoError(errno, "sync its directory");
}

bool IsOnProc(const std::filesystem::path& path) {
  struct statfs system{};
  return statfs(path.parent_path().c_str(), &system) == 0 && system.f_type == PROC_SUPER_MAGIC;
}

// Follows symbolic links, also to a file that does not exist yet. Stops at /proc, where the text of
// a link (`pipe:[7]`, `/tmp/x (deleted)`) may not be a path.
Result<std::filesystem::path> FollowLinks(std::filesystem::path path) {
  for (int links = 0; links < 40; ++links) {
    std::error_code ec;
    if (IsOnProc(path) || !std::filesystem::is_symlink(path, ec)) return path;
    const std::filesystem::path target = std::filesystem::read_symlink(path, ec);
    if (ec) return ErrnoError(ec.value(), "read link " + path.string());
    path = path.parent_path() / target;
  }
  return ErrnoError(ELOOP, "follow " + path.string());
}

Status WriteInto(const std::filesystem::path& path, std::string_view content) {
  const std::string context = "write into " + path.string();
  UniqueFd fd(open(path.c_str(), O_WRONLY | O_APPEND | O_CLOEXEC | O_NOCTTY));
  if (!fd) return ErrnoError(errno, context);
  return WriteAll(fd.get(), content).Context(context);
}

}  // namespace

Result<bool> AtomicWriteFile(const std::filesystem::path& path, std::string_view content,
                             WriteOptions options) {
  if (HasContent(path, content, options.mode)) return false;
  // Not by the process ID: two pods are both process 1. Errors leave the random name out, so that
  // a repeated failure has the same message.
  std::string temporary = path.parent_path() / ("." + path.filename().string() + ".XXXXXX");
  const std::string context = "write " + path.string();
  UniqueFd fd(mkostemp(temporary.data(), O_CLOEXEC));
  if (!fd) return ErrnoError(errno, context + ": create a temporary file");
  if (auto status = Fill(std::move(fd), content, options); !status.ok()) {
    unlink(temporary.c_str());
    return status.error().WithContext(context);
  }
  if (rename(temporary.c_str(), path.c_str()) != 0) {
    const Error error = ErrnoError(errno, context + ": rename into place");
    unlink(temporary.c_str());
    return error;
  }
  if (options.sync) NDP_TRY(SyncDirectoryOf(path).Context(context));
  return true;
}

Status WriteNamedFile(const std::filesystem::path& path, std::string_view content) {
  NDP_TRY(const std::filesystem::path file, FollowLinks(path));
  struct stat info{};
  const bool exists = stat(file.c_str(), &info) == 0;
  if (exists && S_ISBLK(info.st_mode)) {
    return Error(Code::kInvalidArgument, "write " + path.string() + ": is a block device");
  }
  // For a directory the rename fails.
  const bool replaceable = S_ISREG(info.st_mode) || S_ISDIR(info.st_mode);
  if (exists && (!replaceable || IsOnProc(file))) return WriteInto(file, content);
  NDP_TRY(MakeDirectory(file.parent_path()));
  NDP_TRY(AtomicWriteFile(file, content));
  return {};
}

Status MakeDirectory(const std::filesystem::path& directory) {
  std::error_code ec;
  if (directory.empty() || std::filesystem::is_directory(directory, ec)) return {};
  if (directory.parent_path() != directory) NDP_TRY(MakeDirectory(directory.parent_path()));
  if (directory.filename().empty()) return {};  // "a/" is "a"
  if (mkdir(directory.c_str(), 0755) != 0) {
    const int why = errno;
    if (why == EEXIST && std::filesystem::is_directory(directory, ec)) return {};
    return ErrnoError(why, "create directory " + directory.string());
  }
  if (chmod(directory.c_str(), 0755) != 0) return ErrnoError(errno, "chmod " + directory.string());
  return {};
}

Result<FileLock> FileLock::Acquire(const std::filesystem::path& path) {
  UniqueFd fd(open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0644));
  if (!fd) return ErrnoError(errno, "lock " + path.string());
  NDP_TRY(LockNow(fd.get(), path));
  return FileLock(std::move(fd));
}

Result<FileLock> FileLock::OfDirectory(const std::filesystem::path& directory) {
  UniqueFd fd(open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!fd) return ErrnoError(errno, "lock " + directory.string());
  NDP_TRY(LockNow(fd.get(), directory));
  return FileLock(std::move(fd));
}

bool IsLocked(const std::filesystem::path& path) {
  // Closing a file that was opened for writing would send an event to watchers of its directory.
  const UniqueFd fd(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  return fd && flock(fd.get(), LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK;
}

bool LeadsToDeletedDirectory(const std::filesystem::path& path) {
  const UniqueFd fd(open(path.c_str(), O_PATH | O_DIRECTORY | O_CLOEXEC));
  struct stat first{};
  if (!fd || fstat(fd.get(), &first) != 0 || first.st_nlink != 0) return false;
  // While rmdir runs, the name of any directory still leads to it after its last link is gone.
  // rmdir holds the parent's lock until the name is gone too, and a listing waits for that lock.
  std::error_code ignored;
  const std::filesystem::directory_iterator listing(path / "..", ignored);
  struct stat second{};
  return stat(path.c_str(), &second) == 0 && second.st_dev == first.st_dev &&
         second.st_ino == first.st_ino;
}

Result<FileIdentity> Identify(const std::filesystem::path& path) {
  struct stat info{};
  if (lstat(path.c_str(), &info) != 0) return ErrnoError(errno, "look at " + path.string());
  return FileIdentity{.device = info.st_dev,
                      .inode = info.st_ino,
                      .modified_ns = info.st_mtim.tv_sec * 1'000'000'000 + info.st_mtim.tv_nsec};
}

}  // namespace ndp::os
