// Decides what follows if driver calls for a GPU time out or hang. Pure: the caller passes the
// events and the time, and carries out the results.
//
// All GPUs share the driver's locks, so such a call may only have waited for another GPU or
// program. A GPU is therefore blamed only if another one answers, or if there is no other. A GPU
// that is lost or returns errors does answer; GpuHealth judges it.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"

namespace ndp::health {

// How a GPU has failed to answer through its own fault. It lasts until the GPU answers a probe.
enum class Silence { kNone, kTimedOut, kHangs, kHangReturned };

// GPUs are named by UUID. An unknown one counts as absent.
class Responsiveness {
 public:
  enum class State {
    kAnswers,
    kSuspect,        // it is blamed if another GPU answers
    kSilentWithAll,  // no GPU answers, so the driver may be the cause
    kOnTrial,        // the driver answers again, and the GPU gets one more chance
    kBlamed,
  };
  enum class Presence { kAbsent, kExcluded, kLost, kInUse };
  struct GpuFacts {
    Presence presence = Presence::kAbsent;
    bool awaits_reset = false;
    bool call_is_overdue = false;  // a query has outlasted the watchdog, and has not returned
    MonoTime last_return{};        // of any single call; an overdue query may still make progress
    auto operator<=>(const GpuFacts&) const = default;
  };
  struct Times {
    Duration first_pause{};  // between a timeout and the next probe; it doubles up to tenfold
    Duration grace{};        // how long other GPUs must answer before a hang is blamed
    auto operator<=>(const Times&) const = default;
  };
  struct Decision {
    std::vector<std::string> timed_out, hanging;        // the GPUs to blame, perhaps again
    bool silence_began = false, silence_ended = false;  // of the driver
    auto operator<=>(const Decision&) const = default;
  };

  // Events. Call Decide after each batch of them.
  void Configure(Times times, MonoTime now);
  void SetFacts(const std::string& uuid, const GpuFacts& facts, MonoTime now);
  // A probe has returned in time, perhaps with an error. It is ignored during a pause.
  void OnAnswer(const std::string& uuid, MonoTime now);
  void OnTimeout(const std::string& uuid, MonoTime now);
  // XID 119 or 120, which names the GPU.
  void OnFirmwareTimeout(const std::string& uuid, MonoTime now);
  // The session has closed before the probe returned.
  void OnProbeAbandoned(const std::string& uuid, MonoTime now);
  // The GPU was reset, or an operator has cleared its faults.
  void OnCleared(const std::string& uuid);
  void OnModuleReloaded(MonoTime now);
  // All devices are Unhealthy because the driver does not answer.
  void OnDriverBlocked();

  // Compares the GPUs with each other, and returns what has changed since the last call.
  Decision Decide();

  State StateOf(const std::string& uuid) const { return At(uuid).state; }
  Silence SilenceOf(const std::string& uuid) const { return At(uuid).blamed_for; }
  // Whether its gate must be closed, except for the probe at NextProbe.
  bool IsPaused(const std::string& uuid) const { return At(uuid).paused(); }
  // Whether it is not paused and has no overdue call.
  bool MayAnswer(const std::string& uuid) const { return At(uuid).may_answer(); }
  // Whether it must be Unhealthy, even without a fault. Only its own answer ends that.
  bool IsWithheld(const std::string& uuid) const { return At(uuid).withheld; }
  // Whether a probe of this GPU or another one will soon show if it works.
  bool IsUndecided(const std::string& uuid) const;
  // When its answer is needed; the time may have passed. Nullopt if it is not needed.
  std::optional<MonoTime> NextProbe(const std::string& uuid) const;

  // From when no GPU is left to answer for a suspect, until any GPU answers.
  bool driver_is_silent() const { return driver_is_silent_; }
  // The same, or there are several GPUs and all are paused.
  bool NoGpuAnswers() const;
  // Whether no GPU has answered since a call timed out, although one still may.
  bool AwaitsAnyAnswer() const;
  // Excluded GPUs count too, because a new session would reach them.
  bool AnyIsPaused() const;

  auto operator<=>(const Responsiveness&) const = default;

 private:
  struct Gpu {
    GpuFacts facts;
    State state = State::kAnswers;
    Silence blamed_for = Silence::kNone;
    bool has_answered = false;  // in this process
    bool timed_out = false;     // since its last answer
    bool withheld = false;
    Duration pause{};
    std::optional<MonoTime> paused_until;  // stays set until it answers
    std::optional<MonoTime> outlasted_at;  // when another GPU answered beside its overdue call

    bool watched() const { return facts.presence >= Presence::kLost; }
    bool paused() const { return paused_until || blamed_for == Silence::kHangs; }
    bool may_answer() const { return !paused() && !facts.call_is_overdue; }
    bool in_doubt() const {
      return watched() && state != State::kAnswers && state != State::kBlamed;
    }
    // Each probe would stall the driver again, and could not make the GPU Healthy.
    bool gets_no_probe() const { return timed_out && facts.awaits_reset; }
    void EndPause(MonoTime now) {
      if (paused_until) paused_until = now;
    }
    auto operator<=>(const Gpu&) const = default;
  };

  const Gpu& At(const std::string& uuid) const;
  void Pause(Gpu& gpu, MonoTime now) const;
  void OnCallReturned(Gpu& gpu, MonoTime now) const;
  void OnPeerAnswered(const std::string& uuid, Gpu& gpu, MonoTime now);
  void BlameForTimeout(const std::string& uuid, Gpu& gpu);
  void BlameForHang(const std::string& uuid, Gpu& gpu);
  bool IsAlone(const Gpu& gpu) const;
  // When the answer of another GPU would advance the verdict on this one.
  std::optional<MonoTime> NeedsPeerAt(const Gpu& gpu) const;

  Times times_;
  std::map<std::string, Gpu> gpus_;
  bool driver_is_silent_ = false;
  bool was_silent_ = false;  // at the last Decide
  Decision decision_;
};

}  // namespace ndp::health
