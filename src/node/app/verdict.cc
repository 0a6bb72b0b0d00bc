#include "app/verdict.h"

#include <algorithm>
#include <chrono>
#include <iterator>

namespace ndp::app {
namespace {

using Kind = Verdict::Kind;
using State = Role::State;
using Answer = OtherPlugin::Answer;

// The kubelet restarts the other plugin's container within this time.
constexpr Duration kStandbyGrace = std::chrono::seconds(15);
// A GPU that hangs must not stop a rollout.
constexpr Duration kFirstAnswersPatience = std::chrono::minutes(2);

bool IsSame(const Lack& one, const Lack& other) {
  return one.IsAbout(other) && (!one.wanted || !other.wanted || one.wanted == other.wanted);
}

const Lack* FindAbout(const std::vector<Lack>& lacks, const Lack& wanted) {
  const auto at = std::ranges::find_if(lacks, [&](const Lack& one) { return one.IsAbout(wanted); });
  return at == lacks.end() ? nullptr : &*at;
}

// Whether the node loses nothing by this lack, because it has it already.
bool Shares(const Findings& present, const Lack& lack) {
  // MPS has set that mode, and takes it back.
  if (lack.subject == kComputeModeSubject && present.uses_mps) return true;
  return std::ranges::any_of(present.lacks, [&](const Lack& known) {
    return IsSame(known, lack) && (known.blocks || !lack.blocks) &&
           (!known.ends_with_layout || lack.ends_with_layout) &&
           !(known.comes_with_driver && present.driver_is_away);
  });
}

// Whether a node that offers nothing would offer its GPUs.
bool Cures(const Change& change) {
  return !change.next.driver_is_away && !change.present.driver_is_away &&
         std::ranges::any_of(change.present.lacks, &Lack::blocks_node) &&
         std::ranges::none_of(change.next.lacks, &Lack::blocks_node);
}

Verdict Decide(const Change& change) {
  const Findings& next = change.next;
  if (change.last) {
    if (const Lack* same = FindAbout(next.lacks, *change.last)) {
      return {.kind = Kind::kLacks, .lack = *same};
    }
    const Lack* hidden = FindAbout(next.unchecked, *change.last);
    if (next.driver_is_away || (hidden != nullptr && hidden->blocks)) {
      return {.kind = Kind::kUnknown};
    }
  }
  for (const Lack& lack : next.lacks) {
    if (next.driver_is_away && lack.comes_with_driver) continue;
    if (Shares(change.present, lack) || (!lack.blocks && Cures(change))) continue;
    return {.kind = Kind::kLacks, .lack = lack};
  }
  return {.kind = next.driver_is_away && !change.may_bring_driver ? Kind::kUnknown : Kind::kWorks};
}

Change CompareWithOther(const Role& role, const Findings& own, const OtherPlugin& other) {
  Change change{.next = own, .last = role.lack};
  if (other.answer == Answer::kGiven) change.present = other.findings;
  // Both have met the same hang. It does not excuse a driver that fails in another way.
  if (own.driver_is_late && change.present.gets_no_answers) {
    change.present.driver_is_away = true;
    change.present.lacks.push_back({.subject = std::string(kDriverSubject)});
  }
  if (other.answer == Answer::kNotNdp) {
    std::ranges::copy_if(own.lacks, std::back_inserter(change.present.lacks),
                         &Lack::is_of_any_plugin);
  }
  if (change.last && !role.is_proven && Shares(change.present, *change.last)) change.last.reset();
  return change;
}

// If some pods would get their GPUs from us, waiting costs something.
bool IsWorthWaiting(const Role& role, const Lack& lack, const OtherPlugin& other) {
  if (!other.runs) return false;
  if (lack.blocks_node() || other.serves) return true;
  return role.state == State::kStandingBy && !other.stands_by;
}

// Until its next call, the other instance may not know that the driver has gone.
bool Proves(const OtherPlugin& other, const Lack& lack) {
  if (other.answer == Answer::kNotNdp) return true;
  return other.answer == Answer::kGiven && !other.findings.driver_is_away &&
         (lack.subject != kDriverSubject || other.has_reached_driver);
}

}  // namespace

Verdict Judge(const Change& change) {
  Verdict verdict = Decide(change);
  verdict.driver_is_away = change.next.driver_is_away;
  for (const Lack& need : change.next.unchecked) {
    const auto is_same = [&](const Lack& known) { return IsSame(known, need); };
    if (std::ranges::none_of(change.present.unchecked, is_same)) verdict.unchecked.push_back(need);
  }
  return verdict;
}

std::string StandbyText(const Role& role) {
  if (role.state != State::kStandingBy || !role.lack) return "";
  const Lack& lack = *role.lack;
  return lack.text + (lack.next_step.empty() ? "" : ". Next step: " + lack.next_step);
}

Role NextRole(const Role& role, const Findings& own, bool offers, const OtherPlugin& other,
              MonoTime now) {
  if (role.has_offered || offers) return {.state = State::kServing, .has_offered = true};
  // Our first list would replace that of the other plugin, and withhold the GPUs that are only
  // slow.
  if (!role.serves() && other.serves && own.awaits_answers_since &&
      now < *own.awaits_answers_since + kFirstAnswersPatience) {
    return role;
  }
  const Change change = CompareWithOther(role, own, other);
  const Verdict verdict = Judge(change);
  const bool is_unknown = verdict.kind == Kind::kUnknown;
  const std::optional<Lack>& lack = is_unknown ? change.last : verdict.lack;
  if (!lack) {
    // The other instance keeps the devices of pods listed, and a rollout may replace it.
    const bool both_wait = other.has_gpus && change.present.driver_is_away && !other.stands_by;
    const bool has_waited = role.state == State::kStandingBy && !role.lack;
    const bool waits = is_unknown && other.runs && (both_wait || has_waited);
    return {.state = waits ? State::kStandingBy : State::kServing};
  }
  if (!IsWorthWaiting(role, *lack, other)) {
    return role.lack && now < role.grace_until ? role : Role{.state = State::kServing};
  }
  if (other.answer == Answer::kAwaited && !(role.state == State::kStandingBy && role.lack)) {
    return {.state = State::kStarting, .lack = lack};
  }
  const bool was_proven = role.is_proven && role.lack && role.lack->IsAbout(*lack);
  // A driver that hangs still answers some calls of an open session, so they prove nothing.
  const bool is_in_doubt = is_unknown || (own.driver_is_late && lack->subject == kDriverSubject);
  return {.state = State::kStandingBy,
          .lack = lack,
          .is_proven = was_proven || (!is_in_doubt && Proves(other, *lack)),
          .grace_until = lack->blocks_node() ? now + kStandbyGrace : now};
}

}  // namespace ndp::app
