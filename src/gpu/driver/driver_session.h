// Keeps a session with the NVIDIA driver open, and scans which GPUs there are. If there is no
// driver, it tries again. Loop thread only: a worker makes the driver calls.
//
// Rescan reads the GPUs again in the same session. Refresh closes the session and opens a new one,
// because a session from before a MIG change keeps returning deleted instances.
//
// Step() does what is due now, and every change ends with it. It decides only from the state, so a
// lost timer cannot leave the session closed.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "driver/driver_fingerprint.h"
#include "driver/platform.h"
#include "inventory/links.h"
#include "inventory/machine_state.h"
#include "nvml/driver.h"
#include "nvml/gate.h"
#include "nvml/query_worker.h"
#include "os/event_loop.h"
#include "os/host_fs.h"

namespace ndp::driver {

class DriverSession {
 public:
  struct Deps {
    os::EventLoop& loop;
    const Clock& clock;
    PlatformLoader& loader;
    nvml::Queries& worker;
    const os::HostFs& host;                                                // /proc and /sys
    const os::HostFs& devices;                                             // /dev
    std::shared_ptr<nvml::Gates> gates = std::make_shared<nvml::Gates>();  // of the loader
    // The GPUs as last seen in this boot, also by an earlier process. A scan does not read one
    // whose gate is closed, and takes it from here.
    std::function<std::vector<inventory::Gpu>()> last_seen = [] {
      return std::vector<inventory::Gpu>();
    };
  };
  struct Events {
    // After each scan, and when a GPU answers that was too slow for it. Without links.
    std::function<void(const std::shared_ptr<nvml::Driver>&, inventory::MachineState)> scanned;
    // GPUs came or went. Until the next scan, an index may mean another GPU.
    std::function<void()> indices_invalid;
    // The driver cannot be opened or does not answer. The session tries again.
    std::function<void(const Error&)> failed;
    // The session is about to close: drop all references to the driver now.
    std::function<void()> closing;
    std::function<void(std::shared_ptr<const inventory::Links>)> links;
  };
  struct Times {
    Duration rescan_interval = std::chrono::seconds(30);
    // If the driver has not answered for this long, a new session is opened.
    Duration longest_silence = std::chrono::seconds(60);
    // The first scan waits at most this long for GPUs that do not answer.
    Duration watchdog = std::chrono::seconds(60);
    bool operator==(const Times&) const = default;
  };

  DriverSession(Deps deps, Times times, Events events);
  DriverSession(const DriverSession&) = delete;
  DriverSession& operator=(const DriverSession&) = delete;

  void Start() { Step(); }
  // Called by the session's own timer. Public for tests, whose clock stands still.
  void Step();

  void Rescan(const std::string& why);
  void Refresh(const std::string& why);
  // Reads the GPUs that scans have left out. Until then, scanned() is false.
  void OnGateOpened();
  // A device node came or went.
  void OnDeviceNodes();
  // `ndp release`: closes the session until Resume, or for this time. `done` gets the result.
  void Release(std::optional<Duration> for_time, std::function<void(Status)> done);
  // Instead of Start: continues the release of an earlier process.
  void StartReleased(WallTime since, std::optional<Duration> left);
  void Resume();
  // Keeps the session closed for maintenance. A release begins and ends independently of this.
  void Suspend(bool suspended);
  // For work that opens the driver by itself: closed() is false while the result exists. Any thread
  // may drop it.
  std::shared_ptr<const void> CountAsOpen();
  // Reads how the GPUs of the last scan are connected.
  void ReadLinks();
  void set_times(Times times);
  // From the QueryWorker: a call with this key hangs, or has returned.
  void OnSetAside(const std::string& key, bool set_aside);
  // The driver has answered. The GpuMonitor calls this too.
  void OnAnswer();

  bool open() const { return driver_ != nullptr; }
  // Whether the driver takes longer to open than the watchdog waits. It counts if it does open.
  bool opens_late() const { return opened_ != nullptr && !opening_; }
  // Whether every GPU has answered a scan of this session.
  bool scanned() const;
  // Whether a scan still waits for an answer, also if it has reported without that GPU.
  bool scan_runs() const;
  // How long the driver took to open for the latest session.
  Duration time_to_open() const { return time_to_open_; }
  // Whether a GPU has timed out in this session, and is left out of its scans.
  bool skips_gpu() const;
  bool suspended() const { return suspended_; }
  bool released() const { return released_since_.has_value(); }
  std::optional<WallTime> released_since() const { return released_since_; }
  // Not set before the first answer.
  std::optional<WallTime> last_answer() const { return last_answer_; }
  // Whether all sessions are closed. A call that hangs keeps its session open.
  bool closed() const;
  // The same, without what CountAsOpen counts.
  bool sessions_closed() const { return driver_ == nullptr && !opening_ && !has_old_session(); }
  // Whether a session other than the present one is still open.
  bool has_old_session() const;

 private:
  // The answer for an index, if it has come.
  using Slot = std::optional<nvml::Reply<nvml::Gpu>>;

  // The worker drops the result of a late query, so this one is passed beside it.
  struct Opened {
    DriverFingerprint before;
    std::optional<Result<std::shared_ptr<nvml::Driver>>> driver;  // the worker sets it
    // A refresh or a release has come since the watchdog ended.
    std::atomic<bool> unwanted = false;
  };

  bool stays_closed() const { return released() || suspended_; }
  void Open();
  // While no session is open.
  void CheckIndices();
  void OnOpened();
  // Reports the error and tries again, a little later each time.
  void OnFailed(const Error& why);
  void Close();
  void AnswerReleases();
  void SetTimer();
  void Scan();
  void OnCount(std::uint64_t scan, const nvml::Reply<unsigned>& count,
               const nvml::Reply<nvml::DriverInfo>& info);
  void OnGpu(unsigned index, nvml::Reply<nvml::Gpu> reply);
  // Notes which GPU has this index, also from an answer that is too late for its scan.
  void Identify(std::uint64_t scan, unsigned index, const nvml::Gpu& gpu);
  std::vector<inventory::Gpu> LastSeen() const;
  void CloseGateOf(unsigned index, const nvml::Failure& failure);
  void KeepStalledGpus(inventory::MachineState& machine) const;
  MonoTime FirstScanDeadline() const;
  std::vector<nvml::Gpu> Matching(std::vector<nvml::Gpu> known, std::size_t count) const;
  std::vector<nvml::Reply<nvml::Gpu>> Scanned(bool* guessed) const;
  void Remember(const std::vector<nvml::Reply<nvml::Gpu>>& gpus);
  void Emit();
  void ReadNextLinks(std::uint64_t round, std::size_t at);
  // Not on the loop, because the destructor of the last reference calls the driver.
  void DropOnWorker(std::shared_ptr<nvml::Driver> driver);

  Deps deps_;
  Times times_;
  Events events_;

  std::shared_ptr<nvml::Driver> driver_;
  std::vector<std::weak_ptr<const void>> sessions_;       // all that may still be open
  std::vector<std::weak_ptr<const void>> uses_;           // see CountAsOpen
  std::vector<std::shared_ptr<nvml::Driver>> undropped_;  // until the worker can close them
  std::shared_ptr<Opened> opened_;                        // from Open until its call returns
  bool opening_ = false;  // the same, but only until the watchdog ends
  bool suspended_ = false;
  std::optional<MonoTime> closing_until_;  // set while a session closes
  std::optional<WallTime> released_since_;
  std::vector<std::function<void(Status)>> releases_;  // to be answered
  std::optional<Duration> release_time_;               // of the last request
  std::optional<MonoTime> resume_at_;
  int failures_ = 0;  // to open, in a row
  MonoTime next_open_{};
  MonoTime open_started_{};
  Duration time_to_open_{};
  MonoTime next_rescan_{};
  MonoTime last_answer_at_{};
  std::optional<WallTime> last_answer_;
  DriverFingerprint fingerprint_;

  std::uint64_t scan_ = 0;           // only answers to this scan count
  std::uint64_t repeated_scan_ = 0;  // it replaces one during which the driver seemed gone
  bool scanning_ = false;
  bool scanned_ = false;  // a scan of this session is done
  bool rescan_wanted_ = false;
  MonoTime scan_started_{};
  std::optional<MonoTime> scan_deadline_;  // when the scan ends without the GPUs that are silent
  nvml::DriverInfo info_;
  std::vector<Slot> slots_;
  std::vector<std::string> addresses_;  // of the GPUs that are expected in them; empty if unknown
  std::map<unsigned, nvml::Failure>
      stalled_;                   // by index: unknown GPUs that this session leaves out
  std::vector<nvml::Gpu> known_;  // by index, as last seen, with missing ones
  std::optional<std::vector<inventory::Gpu>> seen_before_;  // by an earlier process
  // The GPU that last answered at each index. It stands in while an answer is pending, until GPUs
  // come, go or change their order.
  std::map<unsigned, nvml::Gpu> identified_;
  std::uint64_t oldest_valid_scan_ = 0;  // earlier ones had another session or number of GPUs

  std::uint64_t links_round_ = 0;
  bool reading_links_ = false;
  std::size_t links_at_ = 0;
  std::vector<inventory::LinkTarget> link_targets_;
  std::vector<inventory::GpuLinks> links_;
  std::vector<inventory::LinkTarget> targets_;  // GPUs of the last scan

  os::EventLoop::Handle timer_;
  os::EventLoop::Handle rescan_timer_;
};

}  // namespace ndp::driver
