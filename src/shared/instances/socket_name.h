// File names of sockets in the kubelet's directories. Pure, any thread.
//
//   nvidia-gpu-5f3a90c1.sock   one registration of nvidia.com/gpu: ours, or NVIDIA's after 0.20.2
//   nvidia-gpu.sock            NVIDIA's older plugin, and this one if it does not register
//   .ndp/7-5f3a90c1.sock       the control socket, which each instance of this program has
//
// And in plugins_registry:
//
//   ndp-dra-5f3a90c1.sock      this program as a DRA driver
//   .ndp-waits-5f3a90c1        the same, hidden: the kubelet ignores names that begin with a dot
//   gpu.nvidia.com-reg.sock    NVIDIA's DRA driver
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

namespace ndp::instances {

inline constexpr std::string_view kControlDirectory = ".ndp";

std::string FixedSocketName(std::string_view resource);
std::string RegistrationSocketName(std::string_view resource, std::uint32_t number);
std::string DraSocketName(bool hidden, std::uint32_t number);

enum class SocketKind { kControl, kGpuPlugin, kDraShown, kDraHidden, kOtherDraDriver, kForeign };
// For a name in plugins_registry.
SocketKind KindOfDraSocket(std::string_view file);

// Whether the name has one of the first two forms, for any resource.
bool IsPluginSocket(std::string_view file);
// Whether the name has the first form, for any resource.
bool IsRegistrationSocket(std::string_view file);
// Whether it has the first form, or is one that NVIDIA's GPU plugin uses.
bool IsGpuPluginSocket(std::string_view file);
// Whether the name has one of the first two forms, for this resource.
bool ServesResource(std::string_view file, std::string_view resource);

}  // namespace ndp::instances
