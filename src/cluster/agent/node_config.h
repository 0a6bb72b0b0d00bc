// The configuration that a label of the node chooses, as a link to a file. Loop thread only.
#pragma once

#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/result.h"
#include "config/settings.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"

namespace ndp::agent {

// Replaces the link when another file is chosen, and also when the content of the file has changed,
// so that others need to watch only the link's directory.
class NodeConfig {
 public:
  struct Place {
    std::filesystem::path link;
    bool may_dangle = false;  // false: while the chosen file is missing, the link stays as it is
  };
  // `changed`: whether the configuration is different now. The same error is reported only once.
  using Done = std::function<void(const Result<bool>& changed)>;

  NodeConfig(os::EventLoop& loop, config::ConfigManager options, Place place, Done done);

  // There is no link before the first call.
  void SetLabel(const std::string& label);

 private:
  void Update();
  Result<bool> Replace();

  const config::ConfigManager options_;
  const Place place_;
  const Done done_;
  std::optional<std::string> label_;
  bool replaced_ = false;               // at least once
  std::optional<std::string> content_;  // of the file, when the link was replaced
  std::string error_;                   // that was reported last
  os::EventLoop& loop_;
  os::DirectoryWatcher directories_;
  os::EventLoop::Handle settle_;
  os::EventLoop::Handle retry_;
  std::unique_ptr<os::DirectoryWatch> watch_;
};

}  // namespace ndp::agent
