#include "app/late_driver.h"

#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/utsname.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <iterator>
#include <vector>

#include "base/log.h"
#include "driver/driver_fingerprint.h"
#include "nvml/driver_root.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"

namespace ndp::app {
namespace {

constexpr Duration kLateDriverPoll = std::chrono::seconds(5);
constexpr Duration kProgramPatience = std::chrono::seconds(60);
constexpr int kMostPollsForNodes = 12;

// The same programs as in the chart's init container. Conditions report what is still missing.
constexpr const char* kPrograms[] = {"nvidia-modprobe -u -c=0", "nvidia-smi -L"};
constexpr char kPathOfNode[] =
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:"
    "/run/current-system/sw/bin";

// Changes when the module is loaded, or when it or the driver's programs are installed.
std::string Fingerprint(const os::HostFs& host, const os::HostFs& files) {
  std::string text;
  for (const auto& [name, part] : driver::ReadFingerprint(host, files, {}).parts) text += part;
  utsname system{};
  uname(&system);
  const std::string modules = fmt::format("/lib/modules/{}/modules.dep", system.release);
  for (const char* path : {"/usr/bin", "/etc/ld.so.cache", "/etc/modprobe.d", modules.c_str()}) {
    const auto real = nvml::DriverRoot(files).Locate(path);
    struct stat file{};
    if (real) stat(real->c_str(), &file);
    text += fmt::format(" {}:{}.{}", file.st_ino, file.st_ctim.tv_sec, file.st_ctim.tv_nsec);
  }
  return text;
}

}  // namespace

bool GrowingPauses::Poll(std::string fingerprint) {
  if (fingerprint != fingerprint_) {
    *this = {};
    fingerprint_ = std::move(fingerprint);
  }
  --polls_left_;
  if (polls_left_ > 0) return false;
  polls_left_ = pause_;
  pause_ = std::min(2 * pause_, kLongest);
  return true;
}

void LateDriver::Update() {
  if (is_done_) return;
  if (!has_worked_) {
    has_worked_ = machine_.session().open() && machine_.driver_error().empty();
    // The node's loader cache can lead to a new driver before a poll has found its directory. Its
    // GPUs are also offered if the session has ended since the scan, as after a late device node.
    if (has_worked_ || machine_.has_scanned()) look_();
  }
  const inventory::MachineState& machine = *machine_.state();
  const bool has_nodes = machine.platform != inventory::Platform::kNvml ||
                         (machine.device_nodes.contains("/dev/nvidiactl") &&
                          machine.device_nodes.contains("/dev/nvidia-uvm"));
  is_done_ = has_worked_ &&
             (has_nodes || !settings_.plugin.wait_for_driver || !machine_.driver_error().empty());
  if (is_done_) return timer_.Cancel();
  if (timer_) return;
  timer_ = loop_.Every(kLateDriverPoll, [this] {
    if (is_awaited()) look_();
    if (settings_.plugin.wait_for_driver) MakeNodes();
  });
}

void LateDriver::MakeNodes() {
  // A session that is closed without an error was released, or another instance changes a GPU.
  const bool may_open = is_awaited() ? !machine_.session().released() : machine_.session().open();
  if (!may_open || child_ != nullptr || polls_since_it_works_ == kMostPollsForNodes) return;
  const os::HostFs files(settings_.common.driver_root_ctr_path);
  if (!nvml::HasDriver(files)) {
    pauses_ = {};
    return;
  }
  if (has_worked_) ++polls_since_it_works_;
  const bool is_due = pauses_.Poll(Fingerprint(os::HostFs(settings_.common.host_root), files) +
                                   (has_worked_ ? " works" : ""));
  if (is_due) Run(0);
}

// Each program is our own child, so one that cannot be killed keeps us from starting more.
void LateDriver::Run(std::size_t program) {
  child_.reset();
  deadline_.Cancel();
  if (program == std::size(kPrograms)) return;
  const std::string script =
      fmt::format(R"(exec chroot "$0" {} >/dev/null 2>&1)", kPrograms[program]);
  auto child = os::Spawn(loop_,
                         {.argv = {"/bin/sh", "-c", script, settings_.common.driver_root_ctr_path},
                          .environment = std::vector<std::string>{kPathOfNode},
                          .own_group = true},
                         [this, program](os::ExitStatus) { Run(program + 1); });
  if (!child.ok())
    return log::Debug("cannot create device nodes", {{"error", child.error().message()}});
  child_ = *std::move(child);
  deadline_ = loop_.After(kProgramPatience, [this] { child_->Signal(SIGKILL); });
}

}  // namespace ndp::app
