#include "kubectl/access/progress.h"

#include <fmt/format.h>
#include <unistd.h>

#include <cstdio>

namespace ndp::kubectl {

Progress::Progress() {
  if (isatty(STDERR_FILENO) != 0) due_ = SystemClock().Now() + std::chrono::seconds(1);
}

void Progress::Set(std::string text) {
  text_ = std::move(text);
  Refresh();
}

void Progress::Refresh() {
  if (text_ == shown_ || SystemClock().Now() < due_) return;
  std::fputs(fmt::format("\r{:{}}\r{}", "", shown_.size(), text_).c_str(), stderr);
  shown_ = text_;
}

}  // namespace ndp::kubectl
