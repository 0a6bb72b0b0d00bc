// Finds out whether CUDA still starts beside a lost GPU. After a fatal error, nvidia-uvm fails each
// open with EIO, without calling a GPU. Drivers before 565 give no other sign of that. Loop thread
// only.
#pragma once

#include <memory>
#include <optional>
#include <utility>

#include "base/conditions.h"
#include "os/event_loop.h"
#include "os/host_fs.h"
#include "os/part_context.h"
#include "resources/inputs.h"

namespace ndp::cdi {

class UvmProbe {
 public:
  explicit UvmProbe(os::PartContext context) : context_(std::move(context)) {}
  UvmProbe(const UvmProbe&) = delete;
  UvmProbe& operator=(const UvmProbe&) = delete;

  // Returns BesideLostGpu if the last conclusive open has failed with EIO. While that is so or a
  // GPU is lost, and unless the driver is released, a worker regularly opens /dev/nvidia-uvm below
  // `devices`. No other open begins while one hangs.
  std::optional<Condition> Update(const resources::Inputs& in, const os::HostFs& devices,
                                  bool is_released);
  // Whether the first open of this process has begun a moment ago, and has not returned.
  bool awaits_first_answer() const { return static_cast<bool>(first_answer_); }

 private:
  void Open(const os::HostFs& devices, Duration interval);
  void OnAnswer(int error, Duration interval);

  os::PartContext context_;
  bool refuses_ = false;
  bool has_opened_ = false;
  std::shared_ptr<char> open_;  // set while a worker runs
  os::EventLoop::Handle pause_, first_answer_;
};

}  // namespace ndp::cdi
