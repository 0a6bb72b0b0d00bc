// Follows a driver that is installed after the plugin has started. The chart's init container has
// then run too early, so this creates the device nodes. It ends for good when the driver works: it
// must not load a module that an administrator has unloaded. Loop thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>

#include "config/settings.h"
#include "health/machine.h"
#include "os/event_loop.h"
#include "os/process.h"

namespace ndp::app {

// Doubles the pause after each try, and begins again when something on the node has changed.
class GrowingPauses {
 public:
  static constexpr int kLongest = 60;  // polls

  // Call it at each poll. Returns whether to try now.
  bool Poll(std::string fingerprint);

 private:
  std::string fingerprint_;
  int pause_ = 1;
  int polls_left_ = 0;
};

class LateDriver {
 public:
  // `look` searches the driver's directories again.
  LateDriver(os::EventLoop& loop, const config::Settings& settings, const health::Machine& machine,
             std::function<void()> look)
      : loop_(loop), settings_(settings), machine_(machine), look_(std::move(look)) {}

  // Call it in each update after the first scan.
  void Update();
  // Whether the driver has failed, and has never worked in this process.
  bool is_awaited() const { return !has_worked_ && !machine_.driver_error().empty(); }

 private:
  void MakeNodes();
  void Run(std::size_t program);

  os::EventLoop& loop_;
  const config::Settings& settings_;
  const health::Machine& machine_;
  const std::function<void()> look_;
  bool has_worked_ = false;
  bool is_done_ = false;
  int polls_since_it_works_ = 0;
  GrowingPauses pauses_;
  os::EventLoop::Handle timer_, deadline_;
  std::unique_ptr<os::Child> child_;
};

}  // namespace ndp::app
