// Finds out which devices pods hold. Loop thread only.
//
// The kubelet's checkpoint lists them, but the entry of a pod that has ended stays until another
// pod asks for a device. If the GPUs were renamed, shared or sliced after that pod had ended, they
// would all be withheld, and that next pod would never come. So while devices wait for pods to end,
// we also ask the kubelet's pod resources API.
//
// Only that API has the names of pods, so we ask it some time after a new pod is in the checkpoint.
// We repeat that regularly, so that the status does not show pods that have ended.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "base/clock.h"
#include "base/conditions.h"
#include "base/result.h"
#include "os/event_loop.h"
#include "resources/pod_devices.h"

namespace ndp::resources {

class PodDevicesReader {
 public:
  using Answer = std::move_only_function<void(Result<PodDevices>)>;
  // Asks the kubelet. The answer may come on any thread.
  using Ask = std::function<void(Answer)>;

  // How often the kubelet is asked while devices wait, and how much slower after two answers. Also
  // how long after a new pod: it is busy with its start.
  static constexpr Duration kAskEvery = std::chrono::seconds(5);
  static constexpr int kSlowFactor = 6;

  // `changed`: Read may return something else now, or it is time for another AskWhile.
  PodDevicesReader(os::EventLoop& loop, Ask ask, std::function<void()> changed,
                   Duration ask_every = kAskEvery);
  PodDevicesReader(const PodDevicesReader&) = delete;
  PodDevicesReader& operator=(const PodDevicesReader&) = delete;

  // Reads the checkpoint in the kubelet's plugin directory, if it has changed.
  const PodDevices& Read(const std::filesystem::path& directory);
  // What Read returned last.
  const PodDevices& held() const { return held_; }
  // Like held(), without pods that the kubelet no longer lists. For display only: a kubelet that
  // has just started may not know its pods yet.
  const PodDevices& in_use() const { return ended_.empty() ? held_ : in_use_; }
  // "namespace/name" of the pods that hold devices, by UID. Names of new pods come later.
  const std::map<std::string, std::string>& names() const { return names_; }
  // Whether devices are withheld because pods hold them. While they are, the kubelet is asked
  // whether those pods still run.
  void AskWhile(bool devices_wait);
  // What cannot be read, for the source "pods".
  std::vector<Condition> conditions() const;

 private:
  // The file's inode and time of change: the kubelet writes a new file each time.
  using Version = std::pair<unsigned long, Duration>;

  void Combine();
  // Drops the names of ended pods, and has the kubelet asked for those of new ones.
  void UpdateNames();
  void AskAfter(Duration time, os::EventLoop::Handle& timer);
  void OnAnswer(const std::optional<Version>& asked, Result<PodDevices> answer);

  os::EventLoop& loop_;
  const Ask ask_;
  const std::function<void()> changed_;
  const Duration ask_every_;
  std::filesystem::path file_;
  std::optional<Version> version_;  // nullopt: no file
  PodDevices written_;              // by the checkpoint
  // The last two answers since the checkpoint was written. A pod that is being admitted is in the
  // checkpoint before it is in an answer, so what one of the two answers has counts as held.
  std::optional<PodDevices> latest_;
  std::optional<PodDevices> before_;
  PodDevices held_;
  std::set<std::string> ended_;  // UIDs
  PodDevices in_use_;
  std::string file_error_;
  std::string ask_error_;
  std::map<std::string, std::string> names_;
  bool devices_wait_ = false;
  bool status_waits_ = false;
  os::EventLoop::Handle names_timer_;
  os::EventLoop::Handle ended_timer_;
  bool asking_ = false;
  os::EventLoop::Handle again_;
};

}  // namespace ndp::resources
