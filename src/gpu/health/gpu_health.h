// What is wrong with a GPU, and when to probe it again.
//
// A fault ends after a hold-off, which doubles with each relapse, and several good probes. Some
// faults also need evidence that the GPU was reset. docs/reference/health.md has the rules.
#pragma once

#include <array>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "config/settings.h"
#include "health/advice.h"
#include "health/gpu_record.h"
#include "health/responsiveness.h"
#include "health/xid.h"

namespace ndp::health {

class GpuHealth {
 public:
  // `clock` outlives it.
  GpuHealth(const Clock& clock, const config::Health& settings);

  // Problems end if their check is now off. Faults stay.
  void Configure(const config::Health& settings);
  // Continues with what an earlier process of this boot has saved.
  void Restore(GpuRecord record);
  // Drops the restored conditions that are still `boot_unknown` if `rebooted`, or else confirms
  // them.
  void OnBootKnown(bool rebooted);
  // Whether another instance's record has an XID that is newer than all we know, and unknown to us.
  bool MissedXidsOf(const GpuRecord& other) const;
  void AddXidsOf(const GpuRecord& other);

  // `part`: the MIG devices that the event names. Only the classes fault and reset have an effect.
  // `why`: for the message, if it is not the XID's usual class. `earlier_at`: the time of a record
  // from before ndp watched, to which the fault is backdated.
  void OnXid(std::uint64_t xid, XidClass xid_class, const Target& part, std::uint64_t count = 1,
             std::string_view why = {}, std::optional<MonoTime> earlier_at = {});
  // An XID has broken the GPU again, now or at `earlier_at`. Backdated faults take that time, so
  // that they concern the pods that have started since. Other kinds of fault do this by themselves.
  void RedateBackdatedFaults(std::optional<MonoTime> earlier_at = {});
  void OnRecoveryAction(int action);
  void OnLost(const nvml::Failure& how);
  // The driver does not list the GPU, or lists it again.
  void OnAbsent();
  void OnPresent();
  // The nvidia module was loaded again, which resets every GPU.
  void OnModuleReloaded();
  // Responsiveness has blamed this GPU for a call that does not return, or has timed out.
  void OnHang();
  void OnTimeout();

  struct ProbeReport {
    const ProbeResult& probe;
    std::string expected_uuid;
    config::Health::Checks checks;
    bool fabric_expected = false;  // other GPUs are in the fabric, or the node has an NVSwitch
    bool polled = true;            // false: this probe finds no new problems
    bool at_once = false;          // the wait for events has failed, so one bad answer is enough
    bool first = false;            // the GPU was never seen to work, so one bad sample is enough
    bool blame_gpu = true;         // as in ProbeContext
    bool after_pause = false;      // the GPU was left alone, so its recovery only begins now
  };
  void OnProbe(const ProbeReport& report);
  // For a session's first scan of the GPU, and the first one with or without MIG devices. A device
  // list may follow before a probe, so this judges the fabric, and clears the problems of checks
  // that do not apply.
  void OnFirstScan(const inventory::Gpu& gpu, bool fabric_expected);

  // Forgets everything. What is still wrong comes back when it is seen again.
  void Clear();

  bool healthy() const { return record_.healthy(); }
  bool HasXid(std::uint64_t xid) const;
  const GpuRecord& record() const { return record_; }
  // Adds what is wrong, most serious first. `uuid` is that of the GPU.
  void AddConditions(const std::string& uuid, std::vector<Condition>& to,
                     Silence silence = Silence::kNone) const;

  // When to probe it in addition to the regular polls.
  std::optional<MonoTime> NextProbe() const;
  Duration HoldOff() const;

  // Messages for the log since the last call: "evidence of a reset: …".
  std::vector<std::string> TakeNotes();

 private:
  // `lasting`: every probe sees the fault again, and then it is not a new one.
  void AddFault(Fault fault, bool lasting = false);
  bool IsUnknownXid(const Fault& fault) const;
  void OnEvidence(std::string_view what);
  void OnGoodProbe(MonoTime now);
  void UpdateProblems(const ProbeReport& report, const Judgement& judgement, bool counts);
  // Whether the cause of GpuHangs lasts.
  bool StillFails(Silence silence) const;
  void Touch() { record_.updated = clock_->Now(); }
  void AddProblem(const Finding& finding);
  bool WaitsForFabric() const;
  Advice Advise(const Fault& fault, const std::string& uuid, Silence silence) const;

  const Clock* clock_;  // never null
  config::Health settings_;
  GpuRecord record_;
  std::vector<Finding> warnings_;
  std::vector<std::string> notes_;

  int good_probes_ = 0;  // in a row
  std::optional<MonoTime> last_probe_;
  std::optional<WallTime> last_passed_;  // a probe without failing queries or a failed row remap
  std::optional<int> action_;            // as last read; never set if the driver does not report it
  bool no_action_ = false;               // it was "none" after the last fault
  bool last_probe_failed_ = false;
  bool blamed_ = false;  // for queries that still fail
  std::array<int, kChecks> bad_in_row_{};
  std::array<int, kChecks> good_in_row_{};
};

}  // namespace ndp::health
