// A file in --agent-dir that the agent writes. After an error it tries again. Loop thread only.
#pragma once

#include <filesystem>
#include <string>
#include <utility>

#include "os/event_loop.h"

namespace ndp::agent {

class FileForPlugin {
 public:
  // `trouble`: the log message if it fails.
  FileForPlugin(os::EventLoop& loop, std::filesystem::path path, std::string trouble)
      : loop_(loop), path_(std::move(path)), trouble_(std::move(trouble)) {}

  const std::filesystem::path& path() const { return path_; }
  // Does not touch a file that has this content.
  void Write(const std::string& content);

 private:
  os::EventLoop& loop_;
  const std::filesystem::path path_;
  const std::string trouble_;
  os::EventLoop::Handle retry_;
};

}  // namespace ndp::agent
