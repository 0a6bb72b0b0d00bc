// For each GPU or MIG device: gets it from the plugin, and runs the kernel and the active checks on
// it.
#pragma once

#include <vector>

#include "selftest/driver_checks.h"
#include "selftest/temporary_plugin.h"

namespace ndp::selftest {

// The plugin has been started.
void CheckDevices(const SelftestOptions& options, TemporaryPlugin& plugin,
                  const std::vector<FoundGpu>& gpus, Checklist& list);

// Of a pod. The kubelet has given them to it, so other processes on them do not count.
void CheckOwnDevices(const SelftestOptions& options, const FoundMachine& machine, Checklist& list);

// On Tegra and WSL, only NVIDIA's runtime can make a container.
void CheckWithoutContainer(const SelftestOptions& options, const FoundMachine& machine,
                           Checklist& list);

inline constexpr char kDoctorStep[] = "run `ndp doctor`";

}  // namespace ndp::selftest
