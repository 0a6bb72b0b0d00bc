// May these settings, or this instance, take over the node? A reload, a new pod and
// `ndp config diff` all ask here (docs/adr/0025-one-verdict.md). Pure, any thread.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"

namespace ndp::app {

inline constexpr std::string_view kDriverSubject = "driver";
inline constexpr std::string_view kComputeModeSubject = "compute mode";
inline constexpr std::string_view kDevicesSubject = "devices";

// Something that keeps pods from their GPUs. `text` and `next_step` are only for people.
struct Lack {
  std::string subject;  // "CDI hook"
  std::string gpu;      // UUID; empty for the whole node
  // The path or strategy that the settings ask for. Not set if that is not known.
  std::optional<std::string> wanted;
  bool blocks = true;              // false: some pods work in spite of it
  bool comes_with_driver = false;  // an outage of the driver causes it too
  bool is_of_any_plugin = false;   // a plugin that is not ndp is taken to have it too
  bool is_of_cdi_files = false;    // only writing them again shows whether it has ended
  bool ends_with_layout = false;   // the wanted MIG layout removes it
  std::string text, next_step;

  bool blocks_node() const { return blocks && gpu.empty(); }
  bool IsAbout(const Lack& other) const { return subject == other.subject && gpu == other.gpu; }
};

// What is known about one set of settings, or one instance, on this node.
struct Findings {
  bool driver_is_away = false;
  bool driver_is_late = false;   // the driver is unavailable because a call has not returned
  bool gets_no_answers = false;  // its session is open, but no GPU is Healthy and calls hang
  bool uses_mps = false;
  std::vector<Lack> lacks;
  std::vector<Lack> unchecked;  // needs that cannot be seen; those that block may be seen later
  // The start of the instance, while a slow driver has not yet answered it for all GPUs.
  std::optional<MonoTime> awaits_answers_since;
};

struct Change {
  Findings next, present;
  bool may_bring_driver = false;  // it changes where the driver is, or how long it may take
  std::optional<Lack> last;       // for which `next` was turned down before
};

struct Verdict {
  enum class Kind { kWorks, kLacks, kUnknown };
  Kind kind = Kind::kWorks;
  std::optional<Lack> lack;  // with kLacks
  bool driver_is_away = false;
  bool awaits_scan = false;  // with kUnknown: no scan has read the MIG setups yet
  // The needs that only `next` has, and that could not be checked.
  std::vector<Lack> unchecked;
};

// kLacks: `next` has a lack that `present` does not have, or still has its last one. kUnknown: an
// outage hides the answer, so the caller keeps what it has decided before. A need that has never
// been visible stops nothing.
Verdict Judge(const Change& change);

// What this instance does for the node.
struct Role {
  enum class State {
    kStarting,    // it does not know yet whether it may offer GPUs
    kStandingBy,  // it leaves the node to another plugin
    kServing,
  };
  State state = State::kStarting;
  // Why it does not serve. An instance that stands by without one waits for the driver, like the
  // other instance, and is ready.
  std::optional<Lack> lack;
  bool is_proven = false;    // the other instance has shown that it does not have this lack
  bool has_offered = false;  // it never stands by after that, or a trouble could stop both
  MonoTime grace_until;      // for the other plugin to come back

  bool serves() const { return state == State::kServing; }
  bool allows_readiness() const { return serves() || (state == State::kStandingBy && !lack); }
};

// For people. Empty unless it stands by because of a lack.
std::string StandbyText(const Role& role);

// The other plugin on the node.
struct OtherPlugin {
  enum class Answer { kAwaited, kNone, kNotNdp, kGiven };
  bool runs = false;
  bool serves = false;  // it has a socket for the kubelet
  Answer answer = Answer::kAwaited;
  // The rest is from its answer.
  Findings findings;
  bool has_gpus = false;
  bool stands_by = false;
  bool has_reached_driver = false;  // since we have started
};

// `own`: the findings of this instance. `offers`: whether it offers devices now.
Role NextRole(const Role& role, const Findings& own, bool offers, const OtherPlugin& other,
              MonoTime now);

}  // namespace ndp::app
