// The program inside the container: loads libcuda, and runs a small kernel and the active checks.
#pragma once

#include <string>
#include <vector>

namespace ndp::selftest {

inline constexpr char kReloadUvmStep[] =
    "look for NVRM messages in the kernel log (dmesg); if CUDA says \"unknown error\", stop all "
    "CUDA programs, run `ndp release` if the plugin is running, run `rmmod nvidia_uvm && modprobe "
    "nvidia_uvm` on the node, and run `ndp resume`; or reboot the node";

// A command of `ndp` that only `ndp selftest` starts.
inline constexpr char kKernelCommand[] = "selftest-kernel";

// The arguments: the UUID of the device or "", "alone" if CUDA must see no other one or "", and an
// ActivePlan as JSON. Sends the kernel's CheckResult to the parent, and then the name and the
// CheckResult of each active check.
int RunKernelCommand(const std::string& name, const std::vector<std::string>& args);

}  // namespace ndp::selftest
