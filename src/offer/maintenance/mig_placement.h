// Finds the places for the GPU instances of one GPU. Pure.
#pragma once

#include <optional>
#include <set>
#include <vector>

#include "nvml/mig_setup.h"

namespace ndp::maintenance {

using GpuInstances = std::vector<nvml::GpuInstance>;

// The way from the present instances to the wanted ones.
struct InstanceChanges {
  GpuInstances keep;
  // Possible now. An instance that is there without compute instances is created again in its
  // place.
  GpuInstances destroy, create;
  GpuInstances destroy_later, create_later;  // held by pods; those that need their room
};

// Of all ways to place `wanted`, takes the one that keeps most `held` instances (by id), then most
// instances, then has most new ones beside the held ones, then most in their `former` places.
// Nullopt if they do not fit on the GPU. All instances must have one of the setup's profiles.
std::optional<InstanceChanges> PlaceInstances(const nvml::MigSetup& setup, GpuInstances wanted,
                                              const std::set<unsigned>& held = {},
                                              const GpuInstances& former = {});

const nvml::GpuInstanceProfile& ProfileOf(const nvml::MigSetup& setup,
                                          const nvml::GpuInstance& instance);

}  // namespace ndp::maintenance
