#include "kubectl/access/progress.h"

#include <fmt/format.h>
#include <unistd.h>

#include <cstdio>

namespace ndp::kubectl {

Progress::Progress(os::EventLoop& loop) {
  if (isatty(STDERR_FILENO) == 0) return;
  timer_ = loop.After(std::chrono::seconds(1), [this] {
    due_ = true;
    Set(text_);
  });
}

void Progress::Set(std::string text) {
  text_ = std::move(text);
  if (!due_ || text_ == shown_) return;
  std::fputs(fmt::format("\r{:{}}\r{}", "", shown_.size(), text_).c_str(), stderr);
  shown_ = text_;
}

}  // namespace ndp::kubectl
