#include "cdi/uvm_probe.h"

#include <fcntl.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <thread>

#include "os/unique_fd.h"

namespace ndp::cdi {
namespace {

constexpr char kUvmDevice[] = "/dev/nvidia-uvm";
// The first device list waits this long, so that a restart does not advertise the GPUs again.
constexpr Duration kFirstOpenPatience = std::chrono::seconds(1);
// nvidia-uvm can fail some seconds after the loss, when the GPU's program ends.
constexpr Duration kLongestPauseWhileOpen = std::chrono::seconds(5);

// Unlike for NVIDIA's hook, it does not matter whether the driver still lists the GPU. A GPU that
// was lost before this process started may only be missing or unreadable.
bool HasLostGpu(const resources::Inputs& in) {
  const auto is_loss = [](const Condition& each) {
    return each.blocks &&
           (each.reason == Reason::kGpuLost || each.reason == Reason::Xid(79) ||
            each.reason == Reason::kGpuMissing || each.reason == Reason::kGpuUnreadable);
  };
  return std::ranges::any_of(in.machine->unreadable, &inventory::UnreadableGpu::lost) ||
         std::ranges::any_of(in.conditions.Of(ConditionSource::kGpu), is_loss);
}

}  // namespace

std::optional<Condition> UvmProbe::Update(const resources::Inputs& in, const os::HostFs& devices,
                                          bool is_released) {
  // Only another open ends a refusal. Clearing or excluding the GPU does not.
  if (!refuses_ && !HasLostGpu(in)) return std::nullopt;
  if (!is_released && open_ == nullptr && !pause_ &&
      (refuses_ || in.machine->device_nodes.contains(kUvmDevice))) {
    Open(devices, in.settings.health.polling.interval);
  }
  if (!refuses_) return std::nullopt;
  // Not a fault of the other GPUs, because their running pods may be unharmed.
  return Condition{.reason = Reason::kBesideLostGpu,
                   .message = "a GPU is lost, and nvidia-uvm refuses new programs on all GPUs",
                   .blocks = true,
                   .cause = Cause::kTransition,
                   .remedy = Remedy::kReboot};
}

void UvmProbe::Open(const os::HostFs& devices, Duration interval) {
  if (!has_opened_) {
    first_answer_ = context_.loop.After(kFirstOpenPatience, [this] {
      first_answer_.Cancel();
      context_.changed();
    });
  }
  has_opened_ = true;
  open_ = std::make_shared<char>();
  std::thread([this, interval, path = devices.Path(kUvmDevice), loop = context_.loop.poster(),
               alive = std::weak_ptr(open_)] {
    const os::UniqueFd uvm(open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOCTTY));
    const int error = uvm ? 0 : errno;
    loop.Post([this, alive, error, interval] {
      if (!alive.expired()) OnAnswer(error, interval);
    });
  }).detach();
}

void UvmProbe::OnAnswer(int error, Duration interval) {
  open_.reset();
  first_answer_.Cancel();
  const bool is_unloaded = error == ENOENT || error == ENXIO || error == ENODEV;
  // Other errors, such as a missing permission, say nothing about the module.
  if (error == 0 || error == EIO || is_unloaded) refuses_ = error == EIO;
  if (error == 0) interval = std::min(interval, kLongestPauseWhileOpen);
  pause_ = context_.loop.After(interval, [this] {
    pause_.Cancel();
    context_.changed();
  });
  context_.changed();
}

}  // namespace ndp::cdi
