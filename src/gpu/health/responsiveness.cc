#include "health/responsiveness.h"

#include <algorithm>
#include <ranges>
#include <utility>

namespace ndp::health {
namespace {

constexpr int kPauseGrowth = 10;
constexpr MonoTime kAtOnce{};

}  // namespace

const Responsiveness::Gpu& Responsiveness::At(const std::string& uuid) const {
  static constexpr Gpu kUnknownGpu;
  const auto found = gpus_.find(uuid);
  return found != gpus_.end() ? found->second : kUnknownGpu;
}

void Responsiveness::Configure(Times times, MonoTime now) {
  const Times before = std::exchange(times_, times);
  if (before.first_pause == times.first_pause) return;
  for (Gpu& gpu : std::views::values(gpus_)) {
    if (!gpu.paused_until) continue;
    gpu.paused_until.reset();
    Pause(gpu, now);
  }
}

void Responsiveness::Pause(Gpu& gpu, MonoTime now) const {
  const Duration first = std::max<Duration>(times_.first_pause, std::chrono::milliseconds(1));
  gpu.pause = gpu.paused_until ? std::min(2 * gpu.pause, kPauseGrowth * first) : first;
  gpu.paused_until = now + gpu.pause;
}

void Responsiveness::SetFacts(const std::string& uuid, const GpuFacts& facts, MonoTime now) {
  Gpu& gpu = gpus_[uuid];
  const GpuFacts before = std::exchange(gpu.facts, facts);
  if (before.awaits_reset && !facts.awaits_reset) gpu.EndPause(now);
  if (before.call_is_overdue == facts.call_is_overdue) return;
  gpu.outlasted_at.reset();
  if (!facts.call_is_overdue) return OnCallReturned(gpu, now);
  gpu.state = State::kSuspect;
  gpu.withheld |= !gpu.has_answered;
}

// The late result is dropped, so the return is no answer.
void Responsiveness::OnCallReturned(Gpu& gpu, MonoTime now) const {
  if (!gpu.paused()) {
    gpu.state = State::kAnswers;
    return;
  }
  if (gpu.blamed_for == Silence::kHangs) gpu.paused_until.reset();
  Pause(gpu, now);
  if (gpu.blamed_for == Silence::kNone) return;
  gpu.state = State::kBlamed;
  gpu.blamed_for = gpu.timed_out ? Silence::kTimedOut : Silence::kHangReturned;
}

void Responsiveness::OnAnswer(const std::string& uuid, MonoTime now) {
  Gpu& gpu = gpus_[uuid];
  // The probe may be older than the XID that began the pause.
  if (!gpu.may_answer() && NextProbe(uuid).value_or(MonoTime::max()) > now) return;
  gpu = {.facts = gpu.facts, .has_answered = true};
  driver_is_silent_ = false;
  for (auto& [other_uuid, other] : gpus_) {
    if (other.in_doubt()) OnPeerAnswered(other_uuid, other, now);
  }
}

void Responsiveness::OnPeerAnswered(const std::string& uuid, Gpu& gpu, MonoTime now) {
  if (gpu.state == State::kSilentWithAll) {
    gpu.state = State::kOnTrial;
    gpu.withheld |= gpu.timed_out;
    gpu.EndPause(now);
  } else if (gpu.state == State::kSuspect && gpu.timed_out) {
    BlameForTimeout(uuid, gpu);
  }
  if (!gpu.facts.call_is_overdue) return;
  // A call that has only waited needs some time to return, and then the next one may wait.
  if (!gpu.outlasted_at || gpu.facts.last_return > *gpu.outlasted_at) {
    gpu.outlasted_at = now;
  } else if (now >= *gpu.outlasted_at + times_.grace) {
    BlameForHang(uuid, gpu);
  }
}

void Responsiveness::OnTimeout(const std::string& uuid, MonoTime now) {
  Gpu& gpu = gpus_[uuid];
  // The first timeout of a call that has hung with all others is not yet its second chance.
  const bool failed_trial = gpu.state == State::kOnTrial && gpu.timed_out;
  gpu.timed_out = true;
  gpu.withheld |= !gpu.has_answered;
  Pause(gpu, now);
  if (failed_trial || gpu.state == State::kBlamed) return BlameForTimeout(uuid, gpu);
  gpu.state = State::kSuspect;
}

void Responsiveness::OnFirmwareTimeout(const std::string& uuid, MonoTime now) {
  Gpu& gpu = gpus_[uuid];
  gpu.timed_out = true;
  if (!gpu.paused_until) Pause(gpu, now);
  if (gpu.blamed_for != Silence::kHangs) gpu.blamed_for = Silence::kTimedOut;
  // A suspect stays one, because it is still unknown whether any other GPU answers.
  if (gpu.state == State::kAnswers) gpu.state = State::kBlamed;
}

void Responsiveness::OnProbeAbandoned(const std::string& uuid, MonoTime now) {
  if (Gpu& gpu = gpus_[uuid]; gpu.paused_until) Pause(gpu, now);
}

void Responsiveness::OnCleared(const std::string& uuid) {
  Gpu& gpu = gpus_[uuid];
  gpu.withheld |= gpu.paused();
  gpu.timed_out = false;
  gpu.paused_until.reset();
  if (gpu.blamed_for == Silence::kHangs) return BlameForHang(uuid, gpu);
  gpu.blamed_for = Silence::kNone;
  if (!gpu.facts.call_is_overdue) gpu.state = State::kAnswers;
}

void Responsiveness::OnModuleReloaded(MonoTime now) {
  for (Gpu& gpu : std::views::values(gpus_)) gpu.EndPause(now);
}

void Responsiveness::OnDriverBlocked() {
  for (Gpu& gpu : std::views::values(gpus_)) gpu.withheld = true;
}

void Responsiveness::BlameForTimeout(const std::string& uuid, Gpu& gpu) {
  decision_.timed_out.push_back(uuid);
  gpu.withheld = true;
  if (gpu.blamed_for != Silence::kHangs) gpu.blamed_for = Silence::kTimedOut;
  if (!gpu.facts.call_is_overdue) gpu.state = State::kBlamed;
}

void Responsiveness::BlameForHang(const std::string& uuid, Gpu& gpu) {
  decision_.hanging.push_back(uuid);
  gpu.withheld = true;
  gpu.blamed_for = Silence::kHangs;
  gpu.state = State::kBlamed;
}

bool Responsiveness::IsAlone(const Gpu& gpu) const {
  return std::ranges::none_of(std::views::values(gpus_), [&](const Gpu& other) {
    return &other != &gpu && other.facts.presence == Presence::kInUse;
  });
}

Responsiveness::Decision Responsiveness::Decide() {
  for (auto& [uuid, gpu] : gpus_) {
    if (gpu.state == State::kAnswers || gpu.state == State::kBlamed) continue;
    const bool is_only_suspect = gpu.state == State::kSuspect && IsAlone(gpu);
    if (!gpu.watched()) {
      // It has to prove itself if it comes back.
      gpu.state = State::kOnTrial;
      gpu.withheld = true;
    } else if (gpu.facts.call_is_overdue) {
      if (is_only_suspect) BlameForHang(uuid, gpu);
    } else if (is_only_suspect || (gpu.state == State::kOnTrial && gpu.gets_no_probe())) {
      BlameForTimeout(uuid, gpu);
    }
  }
  const auto all = std::views::values(gpus_);
  if (std::ranges::none_of(all, [](const Gpu& gpu) { return gpu.watched() && gpu.may_answer(); })) {
    for (Gpu& gpu : all) {
      if (!gpu.in_doubt()) continue;
      gpu.state = State::kSilentWithAll;
      gpu.outlasted_at.reset();
      driver_is_silent_ = true;
    }
  }
  if (std::ranges::none_of(all, &Gpu::watched)) driver_is_silent_ = false;
  decision_.silence_began = driver_is_silent_ && !was_silent_;
  decision_.silence_ended = !driver_is_silent_ && was_silent_;
  was_silent_ = driver_is_silent_;
  return std::exchange(decision_, {});
}

std::optional<MonoTime> Responsiveness::NeedsPeerAt(const Gpu& gpu) const {
  if (!gpu.in_doubt()) return std::nullopt;
  if (gpu.outlasted_at) return *gpu.outlasted_at + times_.grace;
  if (gpu.state == State::kSuspect || gpu.facts.call_is_overdue) return kAtOnce;
  return std::nullopt;
}

std::optional<MonoTime> Responsiveness::NextProbe(const std::string& uuid) const {
  const Gpu& gpu = At(uuid);
  if (!gpu.watched() || gpu.facts.call_is_overdue || gpu.gets_no_probe()) return std::nullopt;
  if (gpu.paused_until) return gpu.paused_until;
  if (gpu.withheld || driver_is_silent_) return kAtOnce;
  std::optional<MonoTime> next;
  for (const Gpu& other : std::views::values(gpus_)) {
    const std::optional<MonoTime> needed = NeedsPeerAt(other);
    if (needed && (!next || needed < next)) next = needed;
  }
  return next;
}

bool Responsiveness::IsUndecided(const std::string& uuid) const {
  const Gpu& gpu = At(uuid);
  return !driver_is_silent_ &&
         (NeedsPeerAt(gpu) || (gpu.watched() && gpu.withheld && gpu.may_answer()));
}

bool Responsiveness::NoGpuAnswers() const {
  auto watched = std::views::values(gpus_) | std::views::filter(&Gpu::watched);
  return driver_is_silent_ ||
         (std::ranges::distance(watched) > 1 && std::ranges::all_of(watched, &Gpu::paused));
}

bool Responsiveness::AwaitsAnyAnswer() const {
  return std::ranges::any_of(std::views::values(gpus_), [](const Gpu& gpu) {
    return gpu.state == State::kSuspect && gpu.timed_out && !gpu.outlasted_at;
  });
}

bool Responsiveness::AnyIsPaused() const {
  return std::ranges::any_of(std::views::values(gpus_), [](const Gpu& gpu) {
    return gpu.facts.presence != Presence::kAbsent && gpu.paused();
  });
}

}  // namespace ndp::health
