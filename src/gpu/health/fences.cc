#include "health/fences.h"

#include <algorithm>
#include <chrono>

namespace ndp::health {

FencesByUuid LaterFences(FencesByUuid ours, const FencesByUuid& others) {
  for (const auto& [uuid, fence] : others) {
    const auto [at, fresh] = ours.try_emplace(uuid, fence);
    if (!fresh && fence.changed > at->second.changed) at->second = fence;
  }
  return ours;
}

Fence Fences::Dated(const std::string& uuid, Fence fence) const {
  // An operator's last word counts, also if the clock was ahead before.
  fence.changed = context_.clock.Wall();
  if (const auto before = all_.find(uuid); before != all_.end()) {
    fence.changed = std::max(fence.changed, before->second.changed + std::chrono::seconds(1));
  }
  return fence;
}

void Fences::Add(const FencesByUuid& fences) {
  FencesByUuid later = LaterFences(all_, fences);
  if (later == all_) return;
  all_ = std::move(later);
  ArmTimer();
  context_.changed();
}

void Fences::ArmTimer() {
  std::optional<WallTime> next;
  const WallTime now = context_.clock.Wall();
  for (const auto& [uuid, fence] : all_) {
    if (fence.until && fence.holds(now) && (!next || *fence.until < *next)) next = fence.until;
  }
  timer_.Cancel();
  if (!next) return;
  timer_ = context_.loop.After(*next - now, [this] {
    ArmTimer();
    context_.changed();
  });
}

std::vector<Condition> Fences::conditions(
    const std::function<bool(const std::string&)>& has_gpu) const {
  std::vector<Condition> conditions;
  const WallTime now = context_.clock.Wall();
  for (const auto& [uuid, fence] : all_) {
    if (!fence.holds(now) || !has_gpu(uuid)) continue;
    conditions.push_back({.target = {.gpu = uuid},
                          .reason = Reason::kFenced,
                          .message = "fenced: " + fence.reason,
                          .next_step = "ndp health unfence <GPU> when the GPU may be used again",
                          .blocks = true,
                          .cause = Cause::kOperator,
                          .since = fence.changed,
                          .until = fence.until < kLatestFenceEnd ? fence.until : std::nullopt});
  }
  return conditions;
}

}  // namespace ndp::health
