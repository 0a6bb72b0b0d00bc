#include "app/node_watch.h"

#include <chrono>
#include <string_view>
#include <thread>
#include <utility>

#include "base/log.h"
#include "base/path.h"
#include "rpc/cri_client.h"

namespace ndp::app {
namespace {

// containerd listens before it answers, and the kubelet admits pods soon after that. The pause
// grows by this much, so that the tries cover one poll.
constexpr Duration kRuntimePause = std::chrono::milliseconds(50);
constexpr int kRuntimeTries = 30;
// So long, the first offer waits for a runtime that is starting. No pod can start without it.
constexpr Duration kStartPatience = std::chrono::seconds(3);
constexpr Duration kStartPause = std::chrono::milliseconds(10);

}  // namespace

NodeWatch::NodeWatch(os::EventLoop& loop, os::DirectoryWatcher& directories,
                     std::function<void()> changed)
    : loop_(loop), directories_(directories), changed_(std::move(changed)) {}

void NodeWatch::Ask(const config::Common& common) {
  common_ = common;
  WatchSockets();
  AskNow();
}

void NodeWatch::WatchSockets() {
  std::vector<std::string> sockets;
  for (const std::string& root : cdi::PossibleNodeRoots(common_)) {
    if (!os::HostFs(root).IsDirectory("/run")) continue;
    for (const std::string_view socket : cdi::kRuntimeSockets)
      sockets.push_back(JoinPath(root, socket));
  }
  if (sockets == watched_) return;
  watched_ = std::move(sockets);
  watches_.clear();
  for (const std::string& socket : watched_) {
    watches_.push_back(directories_.Watch(
        ParentPath(socket), [this, socket](os::DirectoryChange change, std::string_view name) {
          if (change == os::DirectoryChange::kVanished) return;
          if (!name.empty() && name != BaseName(socket)) return;
          failures_ = 0;
          AskNow();
        }));
  }
}

void NodeWatch::AskNow() {
  asks_again_ = question_ != nullptr;
  if (asks_again_) return;
  retry_timer_.Cancel();
  const std::optional<os::HostFs> node = cdi::FindNodeRoot(common_);
  if (!node) {
    // The socket may have gone while the first offer waited.
    if (!std::exchange(has_asked_, true) && start_timer_) changed_();
    return;
  }
  if (!start_timer_) start_timer_ = loop_.After(kStartPatience, [this] { is_patient_ = false; });
  question_ = std::make_shared<char>();
  std::thread([this, files = *node, last = runtime_, loop = loop_.poster(),
               question = std::weak_ptr(question_)] {
    const auto answer = cdi::AskRuntime(nvml::DriverRoot(files), last, rpc::AskCri);
    loop.Post([this, question, answer] {
      if (!question.expired()) OnAnswer(answer);
    });
  }).detach();
}

void NodeWatch::OnAnswer(const Result<cdi::ContainerRuntime>& answer) {
  question_.reset();
  if (!has_asked_ && is_patient_ && !answer.ok() && answer.error().code() == Code::kUnavailable) {
    retry_timer_ = loop_.After(kStartPause, [this] { AskNow(); });
    return;
  }
  const bool is_news = !has_asked_ || (answer.ok() && *answer != runtime_);
  has_asked_ = true;
  if (answer.ok()) {
    runtime_ = *answer;
    failures_ = 0;
  } else if (failures_ < kRuntimeTries) {
    ++failures_;
    retry_timer_ = loop_.After(failures_ * kRuntimePause, [this] { AskNow(); });
    if (failures_ == kRuntimeTries) {
      log::Warning("cannot ask the container runtime", {{"error", answer.error().message()}});
    }
  }
  if (asks_again_) AskNow();
  if (is_news) changed_();
}

}  // namespace ndp::app
