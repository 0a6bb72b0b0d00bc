// Does what a container runtime would do with an answer to Allocate, so that a kernel runs there.
#pragma once

#include <filesystem>
#include <string>

#include "selftest/device_program.h"
#include "selftest/plugin_client.h"
#include "selftest/selftest.h"

namespace ndp::selftest {

// `scratch` is a directory of our own; `uuid` is that of the GPU or MIG device.

// Whether we may make a mount namespace.
Status TryNamespace(const SelftestOptions& options, const std::filesystem::path& scratch);

// In a mount namespace that has only this program, /proc, /sys and what the answer gives.
ProgramSetup SetupInContainer(const SelftestOptions& options, const std::filesystem::path& scratch,
                              const std::string& uuid, const DeviceAnswer& answer);

// With the libraries of the answer first, but also with all other files of this system.
ProgramSetup SetupWithoutNamespace(const std::filesystem::path& scratch, const std::string& uuid,
                                   const DeviceAnswer& answer);

// With the files and variables that we have. An empty `uuid` means the first device. If the
// container `has_mig` devices, CUDA shows a process only one device, so this selects it.
ProgramSetup SetupInThisPod(const std::string& uuid, bool has_mig);

// The same with the libcuda of the driver root, and whatever GPUs the user's variables hide.
ProgramSetup SetupOnNode(const SelftestOptions& options, const std::string& uuid);

}  // namespace ndp::selftest
