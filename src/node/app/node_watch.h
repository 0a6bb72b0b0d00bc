// The reader of the node's facts. It asks the container runtime on another thread, and keeps the
// last answer while the runtime is away, unless it has been removed or replaced. Loop thread only.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cdi/node_facts.h"
#include "config/settings.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"

namespace ndp::app {

class NodeWatch {
 public:
  // `changed` is called when the first question has ended, and when an answer differs.
  NodeWatch(os::EventLoop& loop, os::DirectoryWatcher& directories, std::function<void()> changed);
  NodeWatch(const NodeWatch&) = delete;
  NodeWatch& operator=(const NodeWatch&) = delete;

  // Asks the runtime again. From then on, that also happens when its socket appears.
  void Ask(const config::Common& common);
  // Whether the first question has ended, with or without an answer. A runtime that is still
  // starting gets a few seconds.
  bool has_asked() const { return has_asked_; }
  const cdi::ContainerRuntime& runtime() const { return runtime_; }

  // Reads the node's files, and adds the runtime's last answer.
  cdi::NodeFacts Read(const config::Settings& settings, inventory::Platform platform) {
    return files_.Read(settings, platform, runtime_);
  }

 private:
  void WatchSockets();
  void AskNow();
  void OnSilence();
  bool IsRemoved() const;
  void OnAnswer(Result<cdi::ContainerRuntime> answer);

  os::EventLoop& loop_;
  os::DirectoryWatcher& directories_;
  const std::function<void()> changed_;
  config::Common common_;
  cdi::NodeFactsReader files_;
  cdi::ContainerRuntime runtime_;

  bool has_asked_ = false;
  bool is_patient_ = true;  // with a runtime that listens, and has never answered
  std::optional<os::EventLoop::Handle> start_timer_;
  std::shared_ptr<char> question_;  // set while one is open; its end drops a late answer
  bool asks_again_ = false;
  int failures_ = 0;  // since the last answer, or since a socket appeared
  os::EventLoop::Handle retry_timer_;
  // Both since the last answer. A runtime that is long away may have been removed.
  os::EventLoop::Handle away_timer_;
  bool is_long_away_ = false;
  std::vector<std::string> watched_;
  std::vector<std::unique_ptr<os::DirectoryWatch>> watches_;
};

}  // namespace ndp::app
