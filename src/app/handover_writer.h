// The pod's side of the hand-over. It keeps the pod's settings and the files that they name in the
// service's directory, whether the pod offers the GPUs or relays. So a service that is stopped has
// the present ones at the next boot. Does nothing on a node without that directory. Loop thread
// only.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "app/handover.h"
#include "config/load.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/file_watch.h"

namespace ndp::app {

class HandoverWriter {
 public:
  // `handed` is called whenever the service's directory is up to date. It may be null.
  HandoverWriter(os::EventLoop& loop, os::DirectoryWatcher& directories,
                 const config::Inputs& inputs, ServicePaths paths, std::function<void()> handed);
  HandoverWriter(const HandoverWriter&) = delete;
  HandoverWriter& operator=(const HandoverWriter&) = delete;

  // Call it once at the start. Later changes are noticed.
  void Sync();
  // Of the last Sync; empty if it has worked.
  const std::string& error() const { return error_; }

 private:
  Status Write();
  Status CopyFiles(const config::Settings& settings);
  // Writes from-pod and locks it.
  Status Replace(const std::string& text);
  void Follow(const std::string& file, os::FileWatch::Read read = nullptr);
  bool IsReplaced() const;
  bool AnotherPodWrites() const;
  void RetryLater();

  os::EventLoop& loop_;
  os::DirectoryWatcher& directories_;
  const config::Inputs& inputs_;
  const ServicePaths paths_;
  const std::function<void()> handed_;
  std::unique_ptr<os::DirectoryWatch> directory_watch_;
  std::map<std::string, os::FileWatch> followed_;
  std::optional<os::FileIdentity> written_;  // our last hand-over; nullopt: replace any
  std::optional<os::FileLock> lock_;         // of that file
  std::string error_;
  os::EventLoop::Handle retry_timer_;
  os::EventLoop::Handle rescan_timer_;
};

}  // namespace ndp::app
