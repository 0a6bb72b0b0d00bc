// plugin.json in --agent-dir: what the agent must know even if the plugin ends before it can write
// node.json. A plugin that writes this file also locks the directory, from its first node.json
// until its end or a failed write. So without the lock, the files there are outdated. Pure,
// any thread.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/result.h"

namespace ndp::report {

enum class DriverState {
  kUnusable,  // the cause is not known, or may be a setting or an upgrade
  kWorks,
  kReleased,
  kFailed,  // it hangs, or it is installed and has not been loaded since the boot
};

struct PluginState {
  static constexpr char kFile[] = "plugin.json";
  // Locked by a plugin that runs, but has not written node.json yet.
  static constexpr char kStartingLock[] = "starting.lock";

  std::string started;  // as FormatWallTime writes it
  DriverState driver = DriverState::kWorks;
  std::string driver_error;
  bool resets_gpus = false;  // health.recovery.autoReset
  // The driver has worked since the boot, and its kernel module is gone, as in an upgrade.
  bool driver_unloaded = false;
  std::optional<std::int64_t> pods = {};  // on the node; not set until they are counted

  bool operator==(const PluginState&) const = default;
};

std::string PluginStateText(const PluginState& state);
Result<PluginState> ParsePluginState(std::string_view text);

}  // namespace ndp::report
