// Unix stream sockets: a listener whose file can be put back, and a connect that never waits.
#pragma once

#include <sys/types.h>

#include <filesystem>
#include <functional>
#include <memory>

#include "base/result.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/unique_fd.h"

namespace ndp::os {

// A listening socket and its file. The file gets its name when the socket is already listening, so
// clients that see it can connect. Replaces an existing file.
class UnixSocketFile {
 public:
  // kNotFound if the directory is missing.
  static Result<UnixSocketFile> Open(const std::filesystem::path& path, mode_t mode);
  UnixSocketFile(UnixSocketFile&&) = default;
  UnixSocketFile& operator=(UnixSocketFile&& other) noexcept;
  // Removes the file if it is still ours.
  ~UnixSocketFile();

  int fd() const { return fd_.get(); }
  // Whether the file at the path is still ours.
  bool Intact() const;
  // The destructor leaves the file: a successor may have the same path.
  void LeaveFile() { owns_file_ = false; }

 private:
  UnixSocketFile(std::filesystem::path path, UniqueFd fd, FileIdentity identity)
      : path_(std::move(path)), fd_(std::move(fd)), identity_(identity) {}

  std::filesystem::path path_;
  UniqueFd fd_;
  FileIdentity identity_;
  bool owns_file_ = true;
};

// Accepts connections for gRPC, whose own listener cannot put its socket back after the kubelet has
// removed it, and removes the socket of a successor when it ends. Loop thread only.
class UnixListener {
 public:
  struct Options {
    std::filesystem::path path;
    mode_t mode = 0600;
  };
  // May destroy the listener.
  using Accepted = std::function<void(UniqueFd)>;

  // Fails like UnixSocketFile::Open.
  static Result<std::unique_ptr<UnixListener>> Open(EventLoop& loop, Options options,
                                                    Accepted on_accept);
  UnixListener(const UnixListener&) = delete;
  UnixListener& operator=(const UnixListener&) = delete;

  const std::filesystem::path& path() const { return options_.path; }
  bool Intact() const { return file_.Intact(); }
  // Creates the file again if it is not Intact. Accepted connections stay open.
  Status Restore();
  void LeaveFile() { file_.LeaveFile(); }

 private:
  UnixListener(EventLoop& loop, Options options, UnixSocketFile file, Accepted on_accept);
  void WatchFile();
  void Accept();

  EventLoop& loop_;
  Options options_;
  std::shared_ptr<Accepted> on_accept_;
  UnixSocketFile file_;
  bool starved_ = false;     // no descriptors or memory were left, and that was logged
  EventLoop::Handle watch_;  // ends before the descriptor does
};

// Connects without waiting. kNotFound: no file. kUnavailable: no process listens there.
// kDeadlineExceeded: one does, but its queue is full. Any thread.
Result<UniqueFd> ConnectUnix(const std::filesystem::path& path);

// Whether a process listens there, by the answer of ConnectUnix. It may be too busy to accept.
bool SomebodyListens(const Result<UniqueFd>& connection);

// Also returns the identity of the socket file, even if it is replaced at this moment.
struct IdentifiedConnection {
  UniqueFd fd;
  FileIdentity file;
};
Result<IdentifiedConnection> ConnectUnixIdentified(const std::filesystem::path& path);

}  // namespace ndp::os
