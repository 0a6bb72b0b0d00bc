#include "app/late_driver.h"

#include <chrono>

#include "base/log.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"

namespace ndp::app {
namespace {

constexpr Duration kLateDriverPoll = std::chrono::seconds(5);
constexpr int kMostNodeTries = 12;

// The same programs as in the chart's init container. Conditions report what is still missing.
constexpr char kMakeNodes[] = R"(exec >/dev/null 2>&1
chroot "$0" nvidia-modprobe -u -c=0; timeout 60 chroot "$0" nvidia-smi -L)";
constexpr char kPathOfNode[] =
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:"
    "/run/current-system/sw/bin";

}  // namespace

void LateDriver::Update() {
  if (is_done_) return;
  const inventory::MachineState& machine = *machine_.state();
  has_worked_ |= machine_.session().open() && machine_.driver_error().empty();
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
  const std::string& root = settings_.common.driver_root_ctr_path;
  if (!may_open || child_ != nullptr || tries_since_it_works_ == kMostNodeTries) return;
  if (!nvml::HasDriver(os::HostFs(root))) return;
  if (has_worked_) ++tries_since_it_works_;
  auto child = os::Spawn(loop_,
                         {.argv = {"/bin/sh", "-c", kMakeNodes, root},
                          .environment = std::vector<std::string>{kPathOfNode},
                          .own_group = true},
                         [this](os::ExitStatus) { child_.reset(); });
  if (!child.ok())
    return log::Debug("cannot create device nodes", {{"error", child.error().message()}});
  child_ = *std::move(child);
}

}  // namespace ndp::app
