// The GPU instances and compute instances of each GPU, their files in /proc, and who holds them.
#pragma once

#include <cstdint>

#include "interface.h"
#include "mig_commands.h"
#include "mig_profiles.h"
#include "state.h"

namespace standin {

MigMode MigModeOf(int gpu);

// A subscription keeps its instance from being destroyed, until it is freed or its process ends.
// It needs a descriptor of the instance's own capability node, also for root.
bool IsSubscription(Class type);
Status Subscribe(int gpu, const Allocation& allocation, const SubscriptionParameters& parameters);
void Unsubscribe(Handle client, Handle object);
uint32_t SubscribedMemoryMib(Handle client);  // 0 without a GPU instance

// ---- For the rest, the caller holds a Guard.

const Subscription* SubscriptionOf(Handle client, Class type);  // or null
bool MayConfigure(Handle client);
bool HasInstances(int gpu);

// These return a bit for each place at which one more instance may begin.
uint32_t FreeStarts(int gpu, const GpuProfile& wanted);
uint32_t FreeStarts(const GpuInstance& parent, const ComputeProfile& wanted);

// They choose among `starts`, which are free, and return the ID.
uint32_t CreateGpuInstance(int gpu, const GpuProfile& profile, uint32_t starts);
uint32_t CreateComputeInstance(int gpu, uint32_t parent, uint32_t profile, uint32_t starts);

Status DestroyGpuInstance(int gpu, uint32_t id);
Status DestroyComputeInstance(int gpu, uint32_t parent, uint32_t id);

Status SetMigMode(int gpu, bool on);
void ResetMig(int gpu);

}  // namespace standin
