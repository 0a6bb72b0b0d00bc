// NVML's functions for events.
#include <algorithm>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

// kSuccess: there was an event. kNotFound: there is none yet. A set that holds a lost GPU fails
// until it is built again without it.
Return TakeEvent(const StateFile& state, EventSet& set, abi::EventData* data, unsigned* slot) {
  const std::lock_guard lock(set.mutex);
  std::uint64_t next = 0;
  const Return result = state.Read([&](const Machine& machine) {
    next = std::max(set.next,
                    machine.event_count - std::min<std::uint64_t>(machine.event_count, kMaxEvents));
    while (next < machine.event_count) {
      const Event& event = machine.events[next % kMaxEvents];
      const Gpu& gpu = machine.gpus[event.slot % kMaxGpus];
      ++next;
      for (const auto& wanted : set.registrations) {
        if (wanted.slot != event.slot || (wanted.types & event.type) == 0 || wanted.since >= next ||
            (gpu.mig_mode && !gpu.mig_monitor)) {
          continue;
        }
        *data = {.device = static_cast<abi::Device>(ToHandle(kGpu, wanted.index)),
                 .event_type = event.type,
                 .event_data = event.data,
                 .gpu_instance_id = event.gpu_instance,
                 .compute_instance_id = event.compute_instance};
        *slot = wanted.slot;
        return kSuccess;
      }
    }
    const bool lost = std::ranges::any_of(set.registrations, [&](const auto& registration) {
      const Gpu& gpu = machine.gpus[registration.slot];
      return !gpu.present || gpu.state == GpuState::kLost;
    });
    return lost ? kGpuIsLost : kNotFound;
  });
  set.next = next;
  return result;
}

Return Wait(unsigned function, Handle handle, abi::EventData* data, unsigned timeout_ms) {
  Library& library = Library::Get();
  Target target;
  // A TIMEOUT fault ends the wait early, but only after waiting events were delivered.
  const Return begun = library.Begin(function, nullptr, 0, &target);
  if (begun != kSuccess && begun != kTimeout) return begun;
  const std::shared_ptr<EventSet> set = library.FindEventSet(handle);
  if (set == nullptr || data == nullptr) return kInvalidArgument;
  const auto state = library.state();
  const std::int64_t end = MonotonicNs() + timeout_ms * std::int64_t{1'000'000};
  for (;;) {
    const std::uint32_t seen = state->Changes();
    if (const Return status = library.GetView(&target.view)) return status;
    if (set->freed) return kInvalidArgument;
    const Return fault = library.PlayFaults(function, -1, /*with_latency=*/false);
    if (fault != kSuccess && fault != kTimeout) return fault;
    unsigned slot = 0;
    const Return taken = TakeEvent(*state, *set, data, &slot);
    // The real library asks the GPU before it delivers an XID, so this can hang too.
    constexpr std::uint64_t kXid = 0x8;
    if (taken == kSuccess && data->event_type == kXid) (void)library.AwaitGpu(slot);
    if (taken != kNotFound) return taken;
    const std::int64_t left = end - MonotonicNs();
    if (left <= 0 || fault == kTimeout) return kTimeout;
    library.Wait(*state, seen, left);
  }
}

}  // namespace

NVML_API int nvmlEventSetCreate(Handle* set) {
  NVML_BEGIN();
  return Set(set, Library::Get().AddEventSet());
}
NVML_API int nvmlEventSetFree(Handle set) {
  NVML_BEGIN();
  return Library::Get().RemoveEventSet(set) ? kSuccess : kInvalidArgument;
}
NVML_API int nvmlDeviceGetSupportedEventTypes(Handle device, std::uint64_t* types) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.event_types == 0 ? kNotSupported : Set(types, target.gpu.event_types);
}
NVML_API int nvmlDeviceRegisterEvents(Handle device, std::uint64_t types, Handle handle) {
  NVML_BEGIN_ON(device, kGpu);
  const auto supported = static_cast<std::uint64_t>(target.gpu.event_types);
  if (supported == 0 || (types & ~supported) != 0) return kNotSupported;
  const std::shared_ptr<EventSet> set = Library::Get().FindEventSet(handle);
  if (set == nullptr) return kInvalidArgument;
  const std::lock_guard lock(set->mutex);
  set->registrations.push_back({.slot = target.slot,
                                .index = target.index,
                                .types = types,
                                .since = Library::Get().state()->machine().event_count});
  return kSuccess;
}
NVML_API int nvmlEventSetWait(Handle set, abi::EventData* data, unsigned timeout_ms) {
  return Wait(FunctionId(__func__), set, data, timeout_ms);
}
NVML_API int nvmlEventSetWait_v2(Handle set, abi::EventData* data, unsigned timeout_ms) {
  return Wait(FunctionId(__func__), set, data, timeout_ms);
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
