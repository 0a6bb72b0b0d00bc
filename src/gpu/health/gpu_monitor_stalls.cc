// The part of GpuMonitor for calls that hang or time out. All GPUs share the driver's locks, so
// such a call may only have waited for another GPU or program. A GPU is blamed only if another
// answers.
#include <algorithm>
#include <ranges>
#include <utility>

#include "health/gpu_monitor.h"

namespace ndp::health {

void GpuMonitor::AvoidStalledGpus(const std::vector<inventory::Gpu>& last_seen) {
  for (const inventory::Gpu& seen : last_seen) {
    const auto gpu = gpus_.find(seen.uuid);
    if (gpu != gpus_.end()) CloseGateIfCautious(*gpu->second, seen.pci_bus_id);
  }
}

bool GpuMonitor::AvoidsAnyGpu() const {
  return deps_.worker.any_set_aside() || std::ranges::any_of(gpus_, [](const auto& each) {
           return each.second->present && each.second->health.cautious();
         });
}

bool GpuMonitor::AwaitsAnyAnswer() const {
  return std::ranges::any_of(
      gpus_, [](const auto& each) { return each.second->suspicion == Suspicion::kStalled; });
}

bool GpuMonitor::NoGpuAnswers() const {
  int usable = 0;
  int stalled = 0;
  for (const auto& gpu : std::views::values(gpus_)) {
    if (!gpu->usable()) continue;
    ++usable;
    if (gpu->health.cautious()) ++stalled;
  }
  return trouble_.is_silent() || (usable > 1 && stalled == usable);
}

bool GpuMonitor::AwaitsBlame(const Gpu& gpu) const {
  return gpu.suspicion == Suspicion::kStalled || (HangsUnblamed(gpu) && !trouble_.active());
}

void GpuMonitor::CloseGateIfCautious(const Gpu& gpu, const std::string& pci_bus_id) {
  if (!gpu.health.cautious() || (gpu.probing && PauseIsOver(gpu))) return;
  deps_.gates->Close(pci_bus_id, "a driver call");
}

bool GpuMonitor::PauseIsOver(const Gpu& gpu) const {
  return gpu.health.NextProbe().value_or(MonoTime::max()) <= deps_.clock.Now();
}

void GpuMonitor::OpenGate(Gpu& gpu) {
  gpu.suspicion = Suspicion::kNone;
  if (deps_.gates->Open(gpu.seen.pci_bus_id)) callbacks_.gate_opened();
}

void GpuMonitor::FollowGates() {
  for (const auto& gpu : std::views::values(gpus_)) {
    if (!gpu->present) continue;
    CloseGateIfCautious(*gpu, gpu->seen.pci_bus_id);
    // A scan, a registration or a query of links has closed it. A probe brings its own result.
    const auto refusal = deps_.gates->Refusal(gpu->seen.pci_bus_id);
    if (!refusal || gpu->excluded || gpu->probing || gpu->health.cautious()) continue;
    gpu->health.OnStall();
    OnStalled(*gpu, *refusal);
  }
}

void GpuMonitor::OnStalled(Gpu& gpu, const nvml::Failure& failure) {
  log::Warning("a driver call has timed out; not asking the GPU for now",
               {{"gpu", gpu.seen.uuid}, {"call", failure.call}});
  // The calls for other GPUs have waited for this one.
  deps_.worker.RestartWatchdog();
  gpu.answers_well = false;
  const Suspicion before = std::exchange(gpu.suspicion, Suspicion::kNone);
  if (!gpu.health.blamed_for_stall()) {
    if (before == Suspicion::kProbedAgain || IsAlone(gpu)) return gpu.health.BlameForStall();
    gpu.suspicion = Suspicion::kStalled;
  }
  AskPeers();
}

void GpuMonitor::OnSetAside(const std::string& key, bool set_aside) {
  bool is_of_gpu = false;
  // Also a GPU that is missing or excluded now, because it may come back.
  for (const auto& gpu : std::views::values(gpus_)) {
    if (gpu->seen.pci_bus_id != key) continue;
    is_of_gpu = true;
    gpu->probing = false;
    gpu->reading_action = false;
    gpu->outlasted_since.reset();
    if (!set_aside) {
      gpu->health.ExtendPause();
      gpu->health.OnHangOver();
      if (trouble_.in_probes()) StartProbe(*gpu, Why::kPoll);
    } else if (IsAlone(*gpu)) {
      gpu->health.OnHang();
    }
  }
  if (!is_of_gpu) return;
  if (set_aside) AskPeers();
  UpdateWatchedGpus();
  Changed();
  FinishFirstPoll();
}

bool GpuMonitor::IsAlone(const Gpu& gpu) const {
  return std::ranges::none_of(std::views::values(gpus_), [&](const auto& other) {
    return other.get() != &gpu && other->usable() && !other->lost;
  });
}

bool GpuMonitor::HangsUnblamed(const Gpu& gpu) const {
  return deps_.worker.set_aside(gpu.seen.pci_bus_id) && !gpu.health.hung();
}

void GpuMonitor::AskPeers() {
  const auto is_suspect = [this](const auto& gpu) {
    return gpu->usable() && (gpu->suspicion != Suspicion::kNone || HangsUnblamed(*gpu));
  };
  if (std::ranges::none_of(std::views::values(gpus_), is_suspect)) return;
  bool may_answer = false;
  for (const auto& gpu : std::views::values(gpus_)) {
    if (!gpu->usable()) continue;
    if (gpu->health.cautious() || deps_.worker.set_aside(gpu->seen.pci_bus_id)) continue;
    may_answer = true;
    StartProbe(*gpu, Why::kPoll);
  }
  if (may_answer) return;
  for (const auto& gpu : std::views::values(gpus_)) {
    if (gpu->suspicion != Suspicion::kNone) gpu->suspicion = Suspicion::kStalledWithAll;
    gpu->outlasted_since.reset();
  }
  trouble_.BeginSilence();
}

void GpuMonitor::BlameSilentGpus() {
  const MonoTime now = deps_.clock.Now();
  for (const auto& gpu : std::views::values(gpus_)) {
    if (gpu->suspicion == Suspicion::kStalled) gpu->health.BlameForStall();
    if (gpu->suspicion == Suspicion::kStalledWithAll) {
      gpu->suspicion = Suspicion::kProbedAgain;
      gpu->health.EndPause();
    }
    // A GPU that awaits a reset gets no probe.
    if (gpu->health.blamed_for_stall() || gpu->health.record().awaits_reset) {
      gpu->suspicion = Suspicion::kNone;
    }
    if (!HangsUnblamed(*gpu)) continue;
    // A call that has only waited needs some time to return, and then the next one may wait.
    if (!gpu->outlasted_since ||
        deps_.gates->LastReturn(gpu->seen.pci_bus_id) > *gpu->outlasted_since) {
      gpu->outlasted_since = now;
      gpu->second_look = deps_.loop.After(settings_.grace + kSoonest, [this] { AskPeers(); });
    } else if (now >= *gpu->outlasted_since + settings_.grace) {
      gpu->health.OnHang();
    }
  }
}

bool GpuMonitor::SessionMayKeepError() const {
  return std::ranges::any_of(std::views::values(gpus_), [](const auto& gpu) {
    if (gpu->excluded || gpu->forgotten) return false;
    const GpuRecord& record = gpu->health.record();
    const bool has_errors = record.problems[static_cast<std::size_t>(Check::kAnswers)].has_value();
    return record.absent || (!gpu->scanned && !gpu->unreadable.empty()) ||
           (has_errors && !gpu->answers_well);
  });
}

}  // namespace ndp::health
