#include "base/conditions.h"

#include <fmt/format.h>

#include <algorithm>

namespace ndp {
namespace {

// The same problem of the same devices; the message may have changed.
bool SameSubject(const Condition& a, const Condition& b) {
  return a.reason == b.reason && a.target == b.target;
}

bool SameCondition(const Condition& a, const Condition& b) {
  return SameSubject(a, b) && a.message == b.message;
}

// An empty field matches everything.
template <typename T>
bool Matches(const T& a, const T& b) {
  return a == T() || b == T() || a == b;
}

std::string Instance(const Target& target) {
  if (!target.gpu_instance) return "";
  if (!target.compute_instance) return fmt::format("{}", *target.gpu_instance);
  return fmt::format("{}/{}", *target.gpu_instance, *target.compute_instance);
}

}  // namespace

bool Target::Overlaps(const Target& other) const {
  return Matches(resource, other.resource) && Matches(gpu, other.gpu) &&
         Matches(gpu_instance, other.gpu_instance) &&
         Matches(compute_instance, other.compute_instance);
}

Conditions::Conditions(const Clock& clock, bool logs) : clock_(clock), logs_(logs), limit_(clock) {
  for (std::size_t i = 0; i < ConditionSourceNames().size(); ++i)
    all_.emplace_back(static_cast<ConditionSource>(i), std::vector<Condition>());
}

const std::vector<Condition>& Conditions::Of(ConditionSource source) const {
  return all_[static_cast<std::size_t>(source)].second;
}

void Conditions::Report(ConditionSource source, std::vector<Condition> all) {
  std::vector<Condition>& before = all_[static_cast<std::size_t>(source)].second;
  if (before.empty() && all.empty()) return;
  for (Condition& now : all) {
    const auto same =
        std::ranges::find_if(before, [&](const Condition& old) { return SameCondition(old, now); });
    if (now.next_step.empty()) now.next_step = now.reason.properties().next_step;
    if (!now.since) now.since = same != before.end() ? same->since : clock_.Wall();
    // Also if a warning has begun to block.
    if (logs_ && (same == before.end() || same->blocks != now.blocks)) LogStart(now);
  }
  for (const Condition& old : before) {
    const bool goes_on =
        std::ranges::any_of(all, [&](const Condition& now) { return SameSubject(old, now); });
    if (goes_on || !logs_ ||
        !limit_.Allow("end " + old.reason.name() + old.target.gpu + old.target.resource)) {
      continue;
    }
    log::Info("condition ended", {{"reason", old.reason.name()},
                                  {"was", old.message},
                                  {"resource", old.target.resource},
                                  {"gpu", old.target.gpu},
                                  {"instance", Instance(old.target)}});
  }
  before = std::move(all);
}

void Conditions::LogStart(const Condition& condition) {
  const Target& target = condition.target;
  std::uint64_t dropped = 0;
  if (!limit_.Allow(condition.reason.name() + target.gpu + target.resource, &dropped)) return;
  log::Warning(condition.message, {{"reason", condition.reason.name()},
                                   {"resource", target.resource},
                                   {"gpu", target.gpu},
                                   {"instance", Instance(target)},
                                   {"devices", condition.blocks ? "Unhealthy" : ""},
                                   {"next_step", condition.next_step},
                                   {"lines_dropped", dropped ? fmt::to_string(dropped) : ""}});
}

const Condition* Conditions::Blocking(const Target& device) const {
  for (const auto& [source, conditions] : all_) {
    for (const Condition& condition : conditions) {
      if (condition.blocks && condition.target.Overlaps(device)) return &condition;
    }
  }
  return nullptr;
}

}  // namespace ndp
