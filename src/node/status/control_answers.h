// The answers on the control socket, and the only code that knows their keys. Programs of different
// releases talk to each other, so keys may be added, but never changed. Pure, any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "base/result.h"
#include "doc/value.h"
#include "report/node_report.h"

namespace ndp::status {

// The answer to status. It stays a document, so that `ndp status -o json` also shows the keys of a
// newer release. report::FromJson reads it.
struct StatusAnswer {
  doc::Value document;
};

// To clear, fence, unfence and resume.
struct GpusAnswer {
  std::vector<std::string> gpus;  // UUIDs
  std::string unchanged = {};     // why nothing has changed; empty if something has
  // Only for clear, and only if a GPU is not simply Healthy again: a line for people for each GPU.
  std::vector<std::string> outcomes = {};
  // Only for fence: when it expires, and the fence that it has replaced, if that ended later.
  struct ReplacedFence {
    std::string reason;
    std::optional<WallTime> until;
    bool operator==(const ReplacedFence&) const = default;
  };
  std::optional<WallTime> until = {};
  std::optional<ReplacedFence> shortened = {};
  bool operator==(const GpusAnswer&) const = default;
};

// To release.
struct ReleaseAnswer {
  bool mps = false;  // an MPS server may still have GPUs open
  std::string unchanged = {};
  bool operator==(const ReleaseAnswer&) const = default;
};

// To reset, reset-plan, reset-progress and reset-cancel.
struct ResetAnswer {
  enum class State { kUnknown, kNone, kWaiting, kRunning, kDone, kFailed };
  std::string gpu;  // UUID; empty for reset-cancel while no GPU is known
  unsigned index = 0;
  // If the GPU has MIG devices, one of these is true.
  bool loses_mig = false;
  bool restores_mig = false;
  // Only for reset-plan. For people.
  std::optional<std::vector<std::string>> steps, obstacles;
  std::string warning;
  // Only for reset-progress.
  State state = State::kUnknown;
  std::string message;
  bool operator==(const ResetAnswer&) const = default;
};

// To diff: what another configuration would change.
struct ConfigDiff {
  struct MigChange {
    unsigned index = 0;
    std::string gpu;              // UUID
    std::string plan, waits_for;  // for people
    bool operator==(const MigChange&) const = default;
  };
  struct Share {
    std::string strategy;          // "time-slicing" or "mps"; empty if the device is not shared
    std::uint64_t memory_mib = 0;  // 0: not limited
    int compute_percent = 0;       // 0: not limited
    bool operator==(const Share&) const = default;
  };
  struct ResourceChange {
    std::string name;
    std::size_t was = 0, devices = 0;
    int replicas = 0;                       // of each device; 0 if they differ or are not shared
    std::size_t pods = 0;                   // that hold devices which would be removed
    std::size_t pods_of_other_sharing = 0;  // that hold devices whose kind of sharing changes
    Share was_share, share;  // of the first device whose shares change, if there is one
    std::string next_step;   // for people; empty if the change needs nothing of its pods
    bool operator==(const ResourceChange&) const = default;
  };
  bool settings_from_pod = false;
  std::optional<std::vector<MigChange>> mig;             // not set: it has no MIG layout
  std::optional<std::vector<ResourceChange>> resources;  // not set: the GPUs are not known
  bool blocks = false;                                   // devices would become Unhealthy
  doc::Value settings = doc::Value::Map();               // config::Changes
  std::vector<std::string> warnings;
  std::vector<std::string> unchecked;  // what the plugin could not check, for people
  bool operator==(const ConfigDiff&) const = default;
};

// report::Preview is the answer to prefer.
using ControlAnswer =
    std::variant<StatusAnswer, report::Preview, GpusAnswer, ReleaseAnswer, ResetAnswer, ConfigDiff>;

// An answer gets "ok":true. An error is {"ok":false,"error":"…"}, with "retry":true for
// kUnavailable.
doc::Value ReplyToJson(const Result<ControlAnswer>& reply);
// The answer without "ok", or the refusal: kUnavailable if the request may work in a moment,
// otherwise kInternal.
Result<doc::Value> AnswerOfReply(doc::Value reply);

// T is one of ControlAnswer, except the status. What cannot be read keeps its default.
template <typename T>
T ReadAnswer(const doc::Value& answer);

}  // namespace ndp::status
