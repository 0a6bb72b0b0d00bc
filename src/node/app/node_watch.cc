#include "app/node_watch.h"

#include <algorithm>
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
// After this time of silence, another runtime that answers counts instead.
constexpr Duration kLongAway = std::chrono::seconds(30);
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
          if (!name.empty() && name != BaseName(socket)) return;
          if (change == os::DirectoryChange::kVanished) {
            if (socket.ends_with(runtime_.socket)) OnSilence();
            return;
          }
          failures_ = 0;
          AskNow();
        }));
  }
}

// A runtime that only stops leaves the directory of its socket.
bool NodeWatch::IsRemoved() const {
  return is_long_away_ && !runtime_.name.empty() &&
         std::ranges::none_of(watched_, [this](const std::string& socket) {
           return socket.ends_with(runtime_.socket) &&
                  os::HostFs(ParentPath(socket)).IsDirectory("/");
         });
}

void NodeWatch::AskNow() {
  asks_again_ = question_ != nullptr;
  if (asks_again_) return;
  retry_timer_.Cancel();
  const std::optional<os::HostFs> node = cdi::FindNodeRoot(common_);
  if (!node) {
    OnSilence();
    if (IsRemoved()) {
      runtime_ = {};
      changed_();
    }
    // The socket may have gone while the first offer waited.
    if (!std::exchange(has_asked_, true) && start_timer_) changed_();
    return;
  }
  if (!start_timer_) start_timer_ = loop_.After(kStartPatience, [this] { is_patient_ = false; });
  question_ = std::make_shared<char>();
  std::thread([this, files = *node, last = is_long_away_ ? cdi::ContainerRuntime() : runtime_,
               loop = loop_.poster(), question = std::weak_ptr(question_)] {
    const auto answer = cdi::AskRuntime(nvml::DriverRoot(files), last, rpc::AskCri);
    loop.Post([this, question, answer] {
      if (!question.expired()) OnAnswer(answer);
    });
  }).detach();
}

void NodeWatch::OnSilence() {
  if (runtime_.name.empty() || away_timer_ || is_long_away_) return;
  away_timer_ = loop_.After(kLongAway, [this] {
    is_long_away_ = true;
    AskNow();
  });
}

void NodeWatch::OnAnswer(Result<cdi::ContainerRuntime> answer) {
  question_.reset();
  if (!answer.ok() && IsRemoved()) answer = cdi::ContainerRuntime();
  if (answer.ok()) {
    if (answer->socket == runtime_.socket)
      answer->nvidia_was_default |= runtime_.nvidia_was_default;
    away_timer_.Cancel();
    is_long_away_ = false;
  } else {
    OnSilence();
  }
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
