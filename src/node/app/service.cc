#include "app/service.h"

#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include <csignal>
#include <cstddef>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "instances/instances.h"
#include "instances/socket_name.h"
#include "os/unique_fd.h"
#include "store/file.h"

namespace ndp::app {
namespace {

constexpr Duration kStartPoll = std::chrono::milliseconds(20);
constexpr Duration kHandoverSettle = std::chrono::milliseconds(50);
// A pod of this release gives way at once.
constexpr Duration kPodPatience = std::chrono::seconds(5);
// Well below WatchdogSec of ndp.service.
constexpr Duration kServiceCheck = std::chrono::seconds(20);

// The protocol of sd_notify(3).
void NotifySystemd(const std::string& message) {
  const std::string path = config::ProcessEnv("NOTIFY_SOCKET").value_or("");
  sockaddr_un address{.sun_family = AF_UNIX, .sun_path = {}};
  if (path.empty() || path.size() >= sizeof address.sun_path) return;
  path.copy(address.sun_path, path.size());
  if (path[0] == '@') address.sun_path[0] = '\0';
  const os::UniqueFd fd(socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0));
  if (sendto(fd.get(), message.data(), message.size(), MSG_NOSIGNAL,
             reinterpret_cast<const sockaddr*>(&address),
             static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + path.size())) < 0) {
    log::Warning("cannot notify systemd", {{"error", ErrnoError(errno, path).message()}});
  }
}

}  // namespace

HostService::HostService(os::EventLoop& loop, const config::Inputs& own, const ServicePaths& paths)
    : loop_(loop), paths_(paths), settings_(own, paths) {}

Status HostService::Lock() {
  // On a new node, the kubelet has not made its directory yet.
  NDP_TRY(os::MakeDirectory(paths_.agent));
  if (chmod(paths_.directory.c_str(), 0700) != 0) {
    return ErrnoError(errno, "chmod " + paths_.directory.string());
  }
  // The pod holds the lock for a moment when it tests it. The loop does not run yet.
  auto lock = store::AwaitLock(
      [this] { return os::FileLock::Acquire(instances::ServiceLock(paths_.plugins)); },
      50 * kStartPoll);
  if (!lock.ok()) return lock.error().WithContext("only one `ndp service` can run on a node");
  lock_ = *std::move(lock);
  std::error_code ignored;
  for (const auto& old : {paths_.web, paths_.agent / "node.json", paths_.pid}) {
    std::filesystem::remove(old, ignored);
  }
  // A lock causes no event, so this file wakes the pod.
  NDP_TRY(os::AtomicWriteFile(paths_.pid, std::to_string(getpid()) + "\n"));
  return {};
}

Result<bool> HostService::TakeNode() {
  NDP_TRY(Lock());
  bool ended = false;
  std::vector<os::EventLoop::Handle> handles;
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
    handles.push_back(loop_.OnSignal(signal, [&ended] { ended = true; }));
  }
  os::EventLoop::Handle poll = loop_.Every(kStartPoll, [] {});
  handles.push_back(loop_.After(kPodPatience, [&] {
    const std::string why =
        "another device plugin advertises the GPUs; waiting until it is removed or upgraded";
    log::Warning(why);
    NotifySystemd("READY=1\nSTATUS=" + why);
    poll = loop_.Every(std::chrono::seconds(1), [] { NotifySystemd("WATCHDOG=1"); });
  }));
  while (!ended && instances::Instances(paths_.plugins).AnotherGpuPluginRuns()) loop_.RunOnce();
  settings_.Refresh();
  return !ended;
}

Status HostService::Run(App& app) {
  app.OnServiceStarted();
  NDP_TRY(const auto web, app.OpenWeb({.unix_path = paths_.web}));
  os::DirectoryWatcher& directories = app.directories();
  const auto follow_pod = [&] {
    if (settings_.Refresh()) app.Reload("the plugin's pod has other settings");
  };
  // The pod writes several files, and they should become one reload.
  os::EventLoop::Handle follow_soon;
  const auto handover =
      directories.Watch(paths_.directory, [&](os::DirectoryChange, std::string_view) {
        follow_soon = loop_.After(kHandoverSettle, follow_pod);
      });
  follow_pod();

  // Not at once: the new socket is usually our own, and its registration must not wait.
  os::EventLoop::Handle check_soon;
  const auto sockets =
      directories.Watch(paths_.plugins, [&](os::DirectoryChange, std::string_view name) {
        if (!name.empty() && name != instances::kServiceDirectory &&
            !instances::IsGpuPluginSocket(name))
          return;
        check_soon = loop_.After(std::chrono::seconds(1), [&] { Check(app); });
      });

  const SystemClock clock;
  const MonoTime start = clock.Now();
  const Duration grace = app.settings().health.grace;
  // Otherwise systemd would end us after 90 s, again and again if the fault of one GPU lasts.
  const auto limit = std::chrono::floor<std::chrono::microseconds>(grace) + std::chrono::minutes(1);
  NotifySystemd("EXTEND_TIMEOUT_USEC=" + std::to_string(limit.count()));
  os::EventLoop::Handle starting;
  starting = loop_.Every(kStartPoll, [&] {
    if (!ReportStart(app) && clock.Now() - start < grace) return;
    NotifySystemd("READY=1");
    starting.Cancel();
  });
  const os::EventLoop::Handle check = loop_.Every(kServiceCheck, [&] { Check(app); });
  loop_.Run();
  return {};
}

bool HostService::ReportStart(const App& app) {
  const Status started = app.Started();
  const std::string text =
      started.ok() ? "the GPUs are checked; see `ndp status`" : OneLine(started.error().message());
  if (std::exchange(status_, text) != text) NotifySystemd("STATUS=" + text);
  return started.ok();
}

void HostService::Check(App& app) {
  if (!instances::ServiceRuns(paths_.plugins)) {
    log::Warning("the kubelet's directory was emptied or replaced; starting again");
    return app.StartAgain();
  }
  if (instances::Instances(paths_.plugins).AnotherGpuPluginRuns()) {
    log::Warning("another device plugin has started; giving way to it");
    return app.StartAgain();
  }
  app.Ping([] { NotifySystemd("WATCHDOG=1"); });
  ReportStart(app);
}

}  // namespace ndp::app
