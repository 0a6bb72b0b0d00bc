// The commands for MIG. mig.cc has the rules.
#include <cstdio>
#include <cstring>

#include "commands.h"
#include "controls.h"
#include "mig.h"
#include "mig_commands.h"
#include "mig_profiles.h"
#include "state.h"

namespace standin {
namespace {

uint32_t ListSpans(uint32_t starts, uint32_t width, Span (&spans)[8]) {
  uint32_t count = 0;
  for (uint32_t start = 0; start < kMemorySlices; ++start) {
    if ((starts >> start & 1) != 0) spans[count++] = {start, start + width - 1};
  }
  return count;
}

void FillCapacity(Capacity& capacity, uint32_t starts, uint32_t free_starts, uint32_t width) {
  capacity.total = capacity.span_count = ListSpans(starts, width, capacity.spans);
  capacity.free = capacity.free_span_count = ListSpans(free_starts, width, capacity.free_spans);
}

// ---- Commands for a GPU

Status ListGpuProfiles(GpuProfiles& list) {
  list.count = 0;
  for (const GpuProfile& profile : kGpuProfiles) {
    GpuProfiles::Entry& entry = list.entries[list.count++] = {};
    entry.profile = profile.number;
    entry.engines = entry.clusters = entry.virtual_clusters = profile.slices;
    entry.contexts = kContextsPerSlice * profile.slices;
    entry.processors = profile.processors;
    entry.media = profile.Media();
    entry.bytes = profile.Bytes();
  }
  return Status::kOk;
}

Status GetGpuInstanceCapacity(int gpu, Handle client, Capacity& capacity) {
  if (!capacity.only_totals && !MayConfigure(client)) return Status::kNoPermission;
  const GpuProfile* profile = GpuProfileWith(capacity.profile);
  if (profile == nullptr) {
    FillCapacity(capacity, 0, 0, 0);
    return Status::kOk;
  }
  FillCapacity(capacity, profile->starts, FreeStarts(gpu, *profile), profile->width);
  if (profile->optical_flow != 0) {
    capacity.total = 1;
    capacity.free = capacity.free > 0 ? 1 : 0;
  }
  return Status::kOk;
}

Status ListGpuInstanceIds(int gpu, GpuInstanceIds& list) {
  if (GpuAt(gpu).mig_on == 0) return Status::kNotSupported;
  list = {.ids = {kWholeGpuId}, .count = 1};
  for (uint32_t id = 0; id < kGpuInstanceIds; ++id) {
    if (GpuAt(gpu).instances[id].exists != 0) list.ids[list.count++] = id;
  }
  return Status::kOk;
}

Status ListGpuInstances(int gpu, Handle client, GpuInstances& list) {
  list.count = 0;
  if (list.all && HasInstances(gpu) && !MayConfigure(client)) return Status::kNoPermission;
  const Subscription* own = SubscriptionOf(client, Class::kGpuInstance);
  for (uint32_t id = 0; id < kGpuInstanceIds; ++id) {
    const GpuInstance& instance = GpuAt(gpu).instances[id];
    const bool wanted = list.all || (own != nullptr && own->instance == id);
    if (instance.exists == 0 || !wanted) continue;
    const GpuProfile& profile = kGpuProfiles[instance.profile];
    const uint32_t start = StartOf(profile.width, id);
    GpuInstances::Entry& entry = list.entries[list.count++] = {};
    entry.id = id;
    entry.profile = profile.number;
    entry.engines = entry.clusters = entry.virtual_clusters = profile.slices;
    entry.contexts = kContextsPerSlice * profile.slices;
    entry.processors = profile.processors;
    entry.media = profile.Media();
    entry.bytes = profile.Bytes();
    entry.place = {start, start + profile.width - 1};
    entry.valid = true;
  }
  return Status::kOk;
}

Status ChangeGpuInstances(int gpu, Handle client, GpuInstanceChanges& changes) {
  if (GpuAt(gpu).mig_on == 0) return Status::kNotSupported;
  if (!MayConfigure(client)) return Status::kNoPermission;
  if (changes.count != 1) return Status::kBadArgument;  // NVML sends one at a time
  GpuInstanceChanges::Entry& change = changes.entries[0];
  if (!change.create) return DestroyGpuInstance(gpu, change.id);
  const GpuProfile* profile = GpuProfileWith(change.profile);
  if (profile == nullptr) return Status::kNotSupported;
  uint32_t starts = FreeStarts(gpu, *profile);
  if ((change.profile & kAtGivenPlace) != 0) {
    const auto [first, last] = change.place;
    starts &= first < kMemorySlices && last == first + profile->width - 1 ? 1U << first : 0;
  }
  if (starts == 0) return Status::kNoRoom;
  change.id = CreateGpuInstance(gpu, *profile, starts);
  return Status::kOk;
}

// The smallest comes first. A subscriber gets only those that fit its GPU instance.
Status ListComputeProfiles(int gpu, Handle client, ComputeProfiles& list) {
  if (GpuAt(gpu).mig_on == 0) return Status::kBadState;
  const Subscription* own = SubscriptionOf(client, Class::kGpuInstance);
  const uint32_t most = own == nullptr
                            ? kComputeProfiles[0].processors
                            : kGpuProfiles[GpuAt(gpu).instances[own->instance].profile].processors;
  list.count = 0;
  for (uint8_t number = kComputeProfileCount; number-- > 0;) {
    const ComputeProfile& profile = kComputeProfiles[number];
    if (profile.processors > most) continue;
    list.entries[list.count++] = {.profile = number,
                                  .graphics_clusters = 0,
                                  .clusters = profile.slices,
                                  .contexts = kContextsPerSlice * profile.slices,
                                  .processors = profile.processors};
  }
  return Status::kOk;
}

// ---- Commands for the GPU instance that the client has subscribed to

const GpuInstance& InstanceOf(const Subscription& own) {
  return GpuAt(own.gpu).instances[own.instance];
}

// The driver makes it from the chip, the GPU instance's ID and the graphics engine, and not from
// the profile. Guess: the engine follows from the place.
ComputeInstanceUuid UuidOf(const Subscription& own, uint32_t compute) {
  const auto gpu = static_cast<uint8_t>(own.gpu);
  const auto instance = static_cast<uint8_t>(own.instance);
  const auto start = static_cast<uint8_t>(InstanceOf(own).computes[compute].start);
  ComputeInstanceUuid uuid{};
  memset(uuid.binary, 0xcd, sizeof(uuid.binary));
  uuid.binary[13] = gpu;
  uuid.binary[14] = instance;
  uuid.binary[15] = start;
  snprintf(uuid.text, sizeof(uuid.text), "MIG-cdcdcdcd-cdcd-cdcd-cdcd-cdcdcd%02x%02x%02x", gpu,
           instance, start);
  return uuid;
}

Status CreateComputeInstances(const Subscription& own, NewComputeInstances& request) {
  if (!MayConfigure(own.client)) return Status::kNoPermission;
  const ComputeInstanceInfo& wanted = request.wanted[0];
  uint32_t profile = 0;
  while (profile < kComputeProfileCount &&
         kComputeProfiles[profile].processors != wanted.processors) {
    ++profile;
  }
  if (request.count != 1 || profile == kComputeProfileCount) return Status::kBadArgument;
  uint32_t starts = FreeStarts(InstanceOf(own), kComputeProfiles[profile]);
  if ((request.flags & kAtGivenStart) != 0) starts &= 1U << wanted.start;
  if (starts == 0) return Status::kNoRoom;
  if (!request.only_ask) {
    request.ids[0] = CreateComputeInstance(own.gpu, own.instance, profile, starts);
  }
  return Status::kOk;
}

Status ListComputeInstances(const Subscription& own, ComputeInstances& out) {
  const Subscription* own_compute = SubscriptionOf(own.client, Class::kComputeInstance);
  const bool all = MayConfigure(own.client);
  if (!all && own_compute == nullptr) return Status::kNoPermission;
  out.list.count = 0;
  for (uint32_t id = 0; id < kComputeInstanceIds; ++id) {
    const ComputeInstance& compute = InstanceOf(own).computes[id];
    if (compute.exists == 0 || (!all && own_compute->compute != id)) continue;
    const ComputeProfile& profile = kComputeProfiles[compute.profile];
    out.infos[out.list.count] = {.clusters = profile.slices,
                                 .graphics_clusters = 0,
                                 .contexts = kContextsPerSlice * profile.slices,
                                 .media = kGpuProfiles[InstanceOf(own).profile].Media(),
                                 .shared_engines = kAllEnginesShared,
                                 .first_context = kContextsPerSlice * compute.start,
                                 .processors = profile.processors,
                                 .start = compute.start,
                                 .profile = compute.profile};
    out.list.ids[out.list.count++] = id;
  }
  return Status::kOk;
}

Status ListComputeInstanceIds(const Subscription& own, ComputeInstanceUuids& out) {
  out.list.count = 0;
  for (uint32_t id = 0; id < kComputeInstanceIds; ++id) {
    if (InstanceOf(own).computes[id].exists == 0) continue;
    strcpy(out.uuids[out.list.count], UuidOf(own, id).text);
    out.list.ids[out.list.count++] = id;
  }
  return Status::kOk;
}

Status GetComputeInstanceCapacity(const Subscription& own, Capacity& capacity) {
  if (capacity.profile >= kComputeProfileCount) return Status::kBadArgument;
  const ComputeProfile& profile = kComputeProfiles[capacity.profile];
  const GpuInstance empty{.exists = 1, .profile = InstanceOf(own).profile, .computes = {}};
  FillCapacity(capacity, FreeStarts(empty, profile), FreeStarts(InstanceOf(own), profile),
               profile.width);
  return Status::kOk;
}

Status InstanceControl(const Subscription& own, const ControlCall& call) {
  switch (call.command) {
    case Command::kCreateComputeInstances:
      return CreateComputeInstances(own, ParametersOf<NewComputeInstances>(call));
    case Command::kDestroyComputeInstances:
      if (!MayConfigure(call.client)) return Status::kNoPermission;
      return DestroyComputeInstance(own.gpu, own.instance,
                                    ParametersOf<ComputeInstanceIds>(call).ids[0]);
    case Command::kListComputeInstances:
      return ListComputeInstances(own, ParametersOf<ComputeInstances>(call));
    case Command::kListComputeInstanceIds:
      return ListComputeInstanceIds(own, ParametersOf<ComputeInstanceUuids>(call));
    case Command::kGetComputeInstanceCapacity:
      return GetComputeInstanceCapacity(own, ParametersOf<Capacity>(call));
    case Command::kGetComputeInstanceUuid: {
      const Subscription* compute = SubscriptionOf(call.client, Class::kComputeInstance);
      if (compute == nullptr) return Status::kBadState;
      ParametersOf<ComputeInstanceUuid>(call) = UuidOf(own, compute->compute);
      return Status::kOk;
    }
    default:
      return Status::kNotSupported;
  }
}

}  // namespace

Status MigControl(int gpu, const ControlCall& call) {
  const Guard guard;
  const auto taker = static_cast<Class>(static_cast<uint32_t>(call.command) >> 16);
  if (taker == Class::kGpuInstance || taker == Class::kComputeInstance) {
    const Subscription* own = SubscriptionOf(call.client, Class::kGpuInstance);
    return own == nullptr ? Status::kBadState : InstanceControl(*own, call);
  }
  switch (call.command) {
    case Command::kSetMigMode:
      if (!MayConfigure(call.client)) return Status::kNoPermission;
      return SetMigMode(gpu, ParametersOf<uint32_t>(call) != 0);
    case Command::kListGpuProfiles:  // also with MIG off
      return ListGpuProfiles(ParametersOf<GpuProfiles>(call));
    case Command::kGetGpuInstanceCapacity:
      return GetGpuInstanceCapacity(gpu, call.client, ParametersOf<Capacity>(call));
    case Command::kListGpuInstanceIds:
      return ListGpuInstanceIds(gpu, ParametersOf<GpuInstanceIds>(call));
    case Command::kListGpuInstances:
      return ListGpuInstances(gpu, call.client, ParametersOf<GpuInstances>(call));
    case Command::kChangeGpuInstances:
      return ChangeGpuInstances(gpu, call.client, ParametersOf<GpuInstanceChanges>(call));
    case Command::kListComputeProfiles:
      return ListComputeProfiles(gpu, call.client, ParametersOf<ComputeProfiles>(call));
    default:
      return Status::kNotSupported;
  }
}

}  // namespace standin
