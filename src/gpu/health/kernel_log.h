// Follows /dev/kmsg, and keeps the faults in it until they are taken. Loop thread only.
#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "base/clock.h"
#include "health/kernel_record.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::health {

// All waiting records of one device with one code. The driver writes several for one error.
struct LoggedFault : KernelRecord {
  MonoTime read{};       // when the first was read
  bool earlier = false;  // from a time when the GPU was not watched, so a reset may have followed
};

// By PCI address: the sequence number of the last record that was taken.
using LogPositions = std::map<std::string, std::uint64_t>;

class KernelLog {
 public:
  // `changed`: faults() has changed without a call of Read.
  KernelLog(os::EventLoop& loop, const Clock& clock, std::function<void()> changed)
      : loop_(loop), clock_(clock), changed_(std::move(changed)) {}
  KernelLog(const KernelLog&) = delete;
  KernelLog& operator=(const KernelLog&) = delete;

  // Opens the file unless one is open, and reads what is new. Never blocks. The device is then
  // followed without further calls; a regular file, as the simulator has it, is not.
  void Read(const std::filesystem::path& file);
  void Close(std::string why);
  // Why the log is not read; empty if it is.
  const std::string& error() const { return error_; }

  const std::vector<LoggedFault>& faults() const { return faults_; }
  std::vector<LoggedFault> Take(const std::function<bool(const LoggedFault&)>& wanted);
  void MarkEarlier(const std::function<bool(const LoggedFault&)>& wanted);
  void MarkAllEarlier() {
    MarkEarlier([](const LoggedFault&) { return true; });
  }

  const LogPositions& positions() const { return positions_; }
  void set_positions(LogPositions positions) { positions_ = std::move(positions); }

 private:
  // Both return whether faults() has changed.
  bool Drain();
  bool Add(const KernelRecord& record);

  os::EventLoop& loop_;
  const Clock& clock_;
  std::function<void()> changed_;
  std::filesystem::path file_;
  os::UniqueFd fd_;
  os::EventLoop::Handle watch_;
  std::string error_;
  std::string partial_;     // the start of a line
  bool caught_up_ = false;  // with what the log had when it was opened
  std::vector<LoggedFault> faults_;
  LogPositions positions_;
};

}  // namespace ndp::health
