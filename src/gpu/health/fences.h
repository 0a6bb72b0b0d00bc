// The GPUs that operators have taken out of use. HealthFiles stores them. Loop thread only.
#pragma once

#include <chrono>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "os/event_loop.h"
#include "os/part_context.h"

namespace ndp::health {

// Set by `ndp health fence`: the GPU is Unhealthy until a person lifts the fence.
struct Fence {
  std::string reason;
  std::optional<WallTime> until;
  WallTime changed{};   // if two instances have a fence for the GPU, the later one counts
  bool lifted = false;  // kept, so that another instance does not bring the fence back

  bool holds(WallTime now) const { return !lifted && (!until || now < *until); }
  bool operator==(const Fence&) const = default;
};
// Reports cannot have a later time, so a fence that would end later is shown without an end.
inline constexpr std::chrono::sys_days kLatestFenceEnd = std::chrono::year(2261) / 12 / 31;
using FencesByUuid = std::map<std::string, Fence>;

// The later fence of each GPU; of two with the same time, ours.
FencesByUuid LaterFences(FencesByUuid ours, const FencesByUuid& others);

// For health.fencesFile: the UUID that an index or a PCI address meant when its fence was new.
using FencePins = std::map<std::string, std::string>;

class Fences {
 public:
  explicit Fences(os::PartContext context) : context_(std::move(context)) {}
  Fences(const Fences&) = delete;
  Fences& operator=(const Fences&) = delete;

  const FencesByUuid& all() const { return all_; }
  // `fence` with a time that makes it replace the present one of the GPU.
  Fence Dated(const std::string& uuid, Fence fence) const;
  // Takes those that are later than ours. An update is asked for then, and when one expires.
  void Add(const FencesByUuid& fences);

  const FencePins& pins() const { return pins_; }
  void set_pins(FencePins pins) { pins_ = std::move(pins); }

  // The fence of a GPU that the node does not have stays, in case it comes back, but is not shown.
  std::vector<Condition> conditions(const std::function<bool(const std::string&)>& has_gpu) const;

 private:
  void ArmTimer();

  const os::PartContext context_;
  FencesByUuid all_;
  FencePins pins_;
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::health
