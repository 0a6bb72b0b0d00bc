// Whether the plugin beside this agent runs, and what it has last said about the driver. Loop
// thread only.
#pragma once

#include <filesystem>
#include <functional>
#include <optional>
#include <string>

#include "agent/node_program.h"
#include "base/clock.h"
#include "doc/value.h"
#include "os/event_loop.h"
#include "report/plugin_state.h"

namespace ndp::agent {

enum class PluginLife {
  kAwaited,  // the agent has just started, and the files may be from before a reboot
  kRuns,     // also during a short restart
  kDown,
};

struct PluginFacts {
  PluginLife life = PluginLife::kRuns;
  report::PluginState state = {};  // the default if it is not known or too old
  bool driver_stays_away = false;  // it has failed for --repair-driver-wait
  std::string trouble_since = {};  // when the plugin or its driver went; empty if both work
  // Since when NVML returns an error that no driver upgrade explains.
  std::optional<WallTime> unusable_since = {};
  // Whether the GPU Operator is upgrading the driver. Not set until the node has been seen.
  std::optional<bool> driver_upgrade = false;

  bool operator==(const PluginFacts&) const = default;
};

class PluginWatch {
 public:
  // `changed` is not called for the first facts.
  PluginWatch(const NodeProgram& program, std::function<void()> changed);

  const PluginFacts& facts() const { return facts_; }
  // Whether the plugin shows its life by a lock, and still holds it.
  bool is_locked() const { return is_locked_; }
  // The pod is being stopped, so a plugin that ends now does not restart.
  void ExpectEnd();
  // Call this with the node's metadata whenever it has changed.
  void OnNode(const doc::Value& metadata);
  // The facts as they are now. `facts`, `is_locked` and `changed` follow at the next poll.
  PluginFacts Peek();

 private:
  PluginFacts Look();
  void Poll();

  const NodeProgram& program_;
  const std::filesystem::path directory_;
  const std::function<void()> changed_;
  MonoTime last_seen_;  // or our start
  bool was_seen_ = false;
  bool is_locked_ = false;
  bool expects_end_ = false;
  std::optional<MonoTime> driver_failed_at_;
  std::optional<bool> driver_upgrade_;
  PluginFacts facts_;
  os::EventLoop::Handle poll_;
};

}  // namespace ndp::agent
