#include "health/state_file.h"

#include <utility>

#include "base/text.h"
#include "doc/fields.h"
#include "health/advice.h"

namespace ndp::health {
namespace {

struct HealthFormat {
  static constexpr bool kTimesInNanoseconds = true;

  static void Fields(auto& io, doc::Is<Target> auto& part) {
    io("gpuInstance", part.gpu_instance);
    io("computeInstance", part.compute_instance);
  }

  static void Fields(auto& io, doc::Is<Condition> auto& condition) {
    Fields(io, condition.target);
    io("reason", condition.reason);
    io("message", condition.message);
    io("nextStep", condition.next_step);
    io("since", condition.since);
    io("count", condition.count);
  }

  static void Fields(auto& io, doc::Is<Fault> auto& fault) {
    Fields(io, fault.condition);
    io("needsReset", fault.needs_reset);
  }

  static void Fields(auto& io, doc::Is<GpuRecord> auto& record) {
    io("faults", record.faults);
    io("problems", record.problems);
    io("absent", record.absent);
    io("awaitsReset", record.awaits_reset);
    io("actionWasSet", record.action_was_set);
    io("fabricCompleted", record.fabric_completed);
    io("lastFault", record.last_fault);
    io("recovered", record.recovered);
    io("relapses", record.relapses);
    io("updated", record.updated);
    io("xidCleared", record.xid_cleared);
    io("unchecked", record.unchecked, !record.unchecked.empty());
  }

  static void Fields(auto& io, doc::Is<Fence> auto& fence) {
    io("reason", fence.reason);
    io("until", fence.until);
    io("changed", fence.changed);
    io("lifted", fence.lifted);
  }

  // The pins are in "fences" too, as texts.
  static void Fields(auto& io, doc::Is<SavedState> auto& state) {
    io("boot", state.boot_id);
    io("module", state.module);
    io("gpus", state.gpus);
    io("fences", state.fences);
  }
};

// The first format had no reasons. Its key "reason" has the message.
Condition FirstFormatCondition(const doc::Value& value, Reason reason) {
  auto condition = doc::Read<Condition>(HealthFormat(), value);
  condition.message = std::exchange(condition.reason, std::move(reason)).name();
  condition.target = {.gpu_instance = value.At("gi").AsInt(),
                      .compute_instance = value.At("ci").AsInt()};
  return condition;
}

Reason FirstFormatReason(const doc::Value& cause) {
  if (cause.Find("xid") != nullptr) return Reason::Named("Xid" + cause.TextAt("xid"));
  const std::string message = cause.TextAt("reason");
  if (message.starts_with(kAsksForAction)) return Reason::kRecoveryAction;
  if (message.starts_with("the driver has lost")) return Reason::kGpuLost;
  if (message.starts_with("the driver does not list")) return Reason::kGpuMissing;
  return message.starts_with("a driver call") ? Reason::kGpuHangs : Reason::kDriverError;
}

// Release b98f13e has "causes" and "conditions" for "faults" and "problems".
void AddFirstFormat(const doc::Value& value, GpuRecord& record) {
  // After four relapses, any fault needed a reset.
  const bool quarantined = value.At("quarantined") == true;
  for (const doc::Value& cause : value.At("causes").items()) {
    const Reason reason = FirstFormatReason(cause);
    record.faults.push_back({.condition = FirstFormatCondition(cause, reason),
                             .needs_reset = quarantined || cause.TextAt("class") == "reset"});
    // A later fault shows that the GPU has come back.
    record.absent = reason == Reason::kGpuMissing && record.awaits_reset;
  }
  // By Check. There is also "compute-mode", which the first poll finds again.
  constexpr std::pair<const char*, Reason::Id> kNames[] = {
      {"unresponsive", Reason::kDriverError},
      {"row-remap", Reason::kRowRemapFailed},
      {"retired-pages", Reason::kPageRetirementPending},
      {"temperature", Reason::kTooHot},
      {"fabric", Reason::kNotInFabric}};
  for (std::size_t i = 0; i < std::size(kNames); ++i) {
    const doc::Value& problem = value.At("conditions").At(kNames[i].first);
    if (problem.is_map()) record.problems[i] = FirstFormatCondition(problem, kNames[i].second);
  }
}

// The format has the code of a fault only in its message.
int StoredCode(std::string_view message) {
  if (!message.starts_with(kAsksForAction)) return message.ends_with("(15)") ? nvml::kGpuIsLost : 0;
  message.remove_prefix(kAsksForAction.size());
  return static_cast<int>(ParseUnsigned(message.substr(0, message.find(':'))).value_or(0));
}

// Adds what the format does not have.
void CompleteRecord(GpuRecord& record) {
  for (Fault& fault : record.faults) {
    fault.condition.blocks = true;
    fault.code = StoredCode(fault.condition.message);
  }
  for (std::optional<Condition>& problem : record.problems) {
    if (problem) problem->blocks = true;
  }
  // Releases b98f13e and 3f2e651 drop each other's faults from the file, but keep this flag.
  if (record.awaits_reset && record.faults.empty()) {
    record.faults.push_back(
        {.condition = {.reason = Reason::kResetPending,
                       .message = "an earlier release has seen a fault that needs a reset",
                       .blocks = true},
         .needs_reset = true});
  }
}

}  // namespace

doc::Value ToDoc(const SavedState& state) {
  doc::Value out = doc::Write(HealthFormat(), state);
  for (const auto& [name, uuid] : state.pins) out.Find("fences")->Set(name, uuid);
  return out;
}

SavedState FromDoc(const doc::Value& document) {
  auto state = doc::Read<SavedState>(HealthFormat(), document);
  state.pins = doc::Read<FencePins>(HealthFormat(), document.At("fences"));
  for (auto& [uuid, record] : state.gpus) {
    AddFirstFormat(document.At("gpus").At(uuid), record);
    CompleteRecord(record);
  }
  return state;
}

SavedState Merge(const SavedState& file, const SavedState& ours) {
  SavedState result = ours;
  result.fences = LaterFences(ours.fences, file.fences);
  if (file.boot_id != ours.boot_id) return result;
  for (const auto& [uuid, record] : file.gpus) {
    const auto [at, fresh] = result.gpus.try_emplace(uuid, record);
    if (!fresh && record.updated > at->second.updated) at->second = record;
  }
  return result;
}

SavedState OfBoot(SavedState state, const std::string& boot_id) {
  if (state.boot_id == boot_id) return state;
  return {.boot_id = boot_id, .module = {}, .fences = state.fences, .pins = state.pins};
}

}  // namespace ndp::health
