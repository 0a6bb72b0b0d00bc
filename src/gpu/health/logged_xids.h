// The XIDs and NVSwitch errors in the kernel log. Most XIDs arrive as driver events too, and each
// must count once. GPUs are named by PCI address. Loop thread only.
#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "config/settings.h"
#include "health/event_watcher.h"
#include "health/kernel_log.h"
#include "os/event_loop.h"

namespace ndp::health {

// What only the kernel log tells about an XID.
struct XidLogDetails {
  bool asks_for_reset = false;
  std::optional<MonoTime> earlier_at;  // set if the record is from before ndp watched the GPU
};

struct LoggedXid {
  EventCount event;  // its count is 0 if the driver's event came first
  XidLogDetails details;
};

class LoggedXids {
 public:
  struct Callbacks {
    std::function<bool(const std::string& gpu)> is_watched;
    // With the new XIDs of watched GPUs. There are none if only other results have changed.
    std::function<void(const std::vector<LoggedXid>&)> changed;
  };

  LoggedXids(os::EventLoop& loop, const Clock& clock, LogPositions positions, Callbacks callbacks);
  LoggedXids(const LoggedXids&) = delete;
  LoggedXids& operator=(const LoggedXids&) = delete;

  // As in KernelLog.
  void Read(const std::filesystem::path& file);
  void Close(std::string why) { log_.Close(std::move(why)); }
  const std::string& error() const { return log_.error(); }
  const LogPositions& positions() const { return log_.positions(); }

  // Records from outside a driver session wait for TakeEarlier, because a reset may have followed.
  void SetSessionOpen(bool open);
  // `handled`: when an earlier process last changed the GPU's health.
  std::vector<LoggedXid> TakeEarlier(const std::string& gpu, MonoTime handled);
  // Notes a driver event, and returns it with a lower count if the log had it first.
  EventCount Deduplicate(EventCount event);
  // For a GPU that cannot be probed, so that its records are never taken.
  bool Has(const std::string& gpu, std::uint64_t xid) const;
  std::vector<Reason> NotTaken(const std::string& gpu) const;
  std::optional<Reason> FindGspTimeout(const std::string& gpu) const;
  // Drops the GPU's records up to that time.
  void Forget(const std::string& gpu, MonoTime until = MonoTime::max());

  std::optional<Condition> SwitchCondition(config::Reaction reaction) const;
  void ForgetSwitchErrors();

 private:
  // When each XID last came as an event, or only as a record.
  struct Arrivals {
    std::map<std::uint64_t, MonoTime> events, records;
  };

  void ArmTimer();
  std::vector<LoggedXid> TakeNew(MonoTime until);

  os::EventLoop& loop_;
  const Clock& clock_;
  const Callbacks callbacks_;
  KernelLog log_;
  bool session_open_ = false;
  std::map<std::string, Arrivals> arrivals_;
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::health
