#include "holders/pod_devices_reader.h"

#include <fmt/format.h>

#include <algorithm>

#include "config/deployment.h"

namespace ndp::holders {

PodDevicesReader::PodDevicesReader(os::EventLoop& loop, Ask ask, std::function<void()> repeat_list,
                                   std::function<void()> changed, Duration ask_every)
    : loop_(loop),
      ask_(std::move(ask)),
      repeat_list_(std::move(repeat_list)),
      changed_(std::move(changed)),
      ask_every_(ask_every) {}

void PodDevicesReader::Watch(os::DirectoryWatcher& directories,
                             const std::filesystem::path& directory) {
  watch_ = directories.Watch(directory, [this](os::DirectoryChange, std::string_view name) {
    if (name.empty() || name == resources::kCheckpoint) changed_();
  });
}

const resources::PodDevices& PodDevicesReader::Read(const std::filesystem::path& directory) {
  file_ = directory / resources::kCheckpoint;
  // Before it is read: if it is replaced in between, the next Read notices.
  const auto version = os::Identify(file_);
  if (version.ok() && version_ == *version && known()) return held_;
  if (!version.ok() && version.error().code() == Code::kNotFound) {
    version_.reset();
    file_error_.clear();
    held_ = {};  // no kubelet has handed out anything yet
    return held_;
  }
  const auto text = version.ok() ? resources::ReadCheckpoint(directory) : version.error();
  auto written =
      text.ok() ? resources::ParseCheckpoint(*text).Context(file_.string()) : text.error();
  if (!written) {
    // What was held before counts until the file can be read again.
    file_error_ = written.error().message();
    return held_;
  }
  file_error_.clear();
  version_ = *version;
  if (*written == held_) return held_;
  held_ = *std::move(written);
  answers_ = 0;
  UpdateNames();
  return held_;
}

void PodDevicesReader::UpdateNames() {
  std::map<std::string, std::string> names;
  bool missing = false;
  for (const std::string& resource : held_.ResourceNames()) {
    for (const auto& [id, pod] : held_.Ids(resource)) {
      const auto known = names_.find(pod);
      if (known != names_.end()) names.insert(*known);
      missing = missing || (known == names_.end() && !pod.empty());
    }
  }
  names_ = std::move(names);
  if (missing) AskAfter(ask_every_, names_timer_);
}

void PodDevicesReader::AskAfter(Duration time, os::EventLoop::Handle& timer) {
  if (timer) return;
  timer = loop_.After(time, [this, &timer] {
    timer.Cancel();
    status_waits_ = true;
    changed_();
  });
}

void PodDevicesReader::AskWhile(bool devices_wait) {
  if (!devices_wait_) answers_ = 0;
  devices_wait_ = devices_wait;
  if (!devices_wait) ask_error_.clear();
  if (!devices_wait && !held_.ResourceNames().empty()) {
    AskAfter(kSlowFactor * ask_every_, ended_timer_);
  }
  if ((!devices_wait && !status_waits_) || asking_ || again_) return;
  asking_ = true;
  status_waits_ = false;
  ask_([this, loop = loop_.poster(), asked = held_](Result<resources::PodDevices> answer) mutable {
    loop.Post(
        [this, asked = std::move(asked), answer = std::move(answer)] { OnAnswer(asked, answer); });
  });
}

void PodDevicesReader::OnAnswer(const resources::PodDevices& asked,
                                const Result<resources::PodDevices>& answer) {
  asking_ = false;
  // Pods that still run may do so for days.
  again_ = loop_.After(answers_ >= 2 ? kSlowFactor * ask_every_ : ask_every_, [this] {
    again_.Cancel();
    changed_();
  });
  const std::string error = answer || !devices_wait_ ? "" : answer.error().message();
  if (std::exchange(ask_error_, error) != error) changed_();
  ++answers_;
  if (!answer) {
    if (devices_wait_) repeat_list_();
    return;
  }
  // The answer may be older than the file.
  if (asked != Read(file_.parent_path()) || !known()) return changed_();
  const auto names = names_;
  containers_ = answer->containers();
  for (const std::string& resource : held_.ResourceNames()) {
    const resources::PodDevices::PodsById& pods = held_.Ids(resource);
    for (const auto& [id, name] : answer->Ids(resource)) {
      const auto pod = pods.find(id);
      if (pod != pods.end() && !name.empty()) names_[pod->second] = name;
    }
  }
  if (held_.OfPodsIn(*answer) != held_) repeat_list_();
  if (names_ != names) changed_();
}

std::vector<Condition> PodDevicesReader::conditions(config::Deployment deployment) const {
  std::vector<Condition> conditions;
  if (!file_error_.empty()) {
    conditions.push_back({.reason = Reason::kCheckpointUnreadable,
                          .message = "cannot tell which devices pods hold: " + file_error_,
                          .next_step = "none: it ends when the kubelet writes the file again",
                          .remedy = Remedy::kWait});
  }
  if (!ask_error_.empty()) {
    // The kubelet must know the resource. It knows all that pods hold.
    const std::vector<std::string> held = held_.ResourceNames();
    const auto ours = std::ranges::find_if(
        held, [](const std::string& name) { return name.starts_with("nvidia.com/"); });
    conditions.push_back(
        {.reason = Reason::kPodsUnknown,
         .message = "devices wait for pods that may have ended, and the kubelet cannot be asked: " +
                    ask_error_,
         .next_step = fmt::format(
             "when those pods have ended, run a pod with the limit `{}: 0` on this node "
             "(docs/install.md has the command); to avoid that step: {}",
             ours == held.end() ? "nvidia.com/gpu" : *ours,
             config::HowToReachPodResources(deployment))});
  }
  return conditions;
}

}  // namespace ndp::holders
