// plugin.json in --agent-dir: what the agent must know even if the plugin ends before it can write
// node.json. A plugin that writes this file also locks the directory, from its first node.json
// until its end or a failed write. So without the lock, the files there are outdated. Pure,
// any thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace ndp::report {

enum class DriverState {
  kUnusable,  // the cause is not known, or may be a setting or an upgrade
  kWorks,
  kReleased,
  kFailed,  // it hangs, or it is installed and has not been loaded since the boot
};

struct LastSeenGpu {
  std::string uuid;      // or the PCI address, if the driver has never listed the GPU
  bool held = false;     // also if a pod only might hold it
  bool missing = false;  // and not excluded

  bool operator==(const LastSeenGpu&) const = default;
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
  // The GPUs of this boot's last scan, while node.json has none.
  std::vector<LastSeenGpu> last_seen = {};

  bool operator==(const PluginState&) const = default;
};

std::string PluginStateText(const PluginState& state);
Result<PluginState> ParsePluginState(std::string_view text);

}  // namespace ndp::report
