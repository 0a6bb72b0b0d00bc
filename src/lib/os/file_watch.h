// Calls back when the content of one file changes. It watches the directory and compares the
// content, because files are replaced by a rename, and those of a ConfigMap by a changed link to a
// directory. Loop thread only.
#pragma once

#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/result.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"

namespace ndp::os {

class FileWatch {
 public:
  using Read = std::function<Result<std::string>()>;
  // `read` gets the content, if the file cannot simply be opened.
  FileWatch(EventLoop& loop, DirectoryWatcher& directories, std::filesystem::path file,
            std::function<void()> changed, Read read = nullptr);
  // Call this when you read the file for another reason: then only later changes count.
  void Update() { content_ = Content(); }

 private:
  std::optional<std::string> Content() const;  // nullopt: it cannot be read
  void Compare();

  EventLoop& loop_;
  const std::filesystem::path file_;
  const std::function<void()> changed_;
  const Read read_;
  std::optional<std::string> content_;
  EventLoop::Handle settle_;
  std::unique_ptr<DirectoryWatch> watch_;
};

}  // namespace ndp::os
