// File names of device plugins' sockets in the kubelet's directory. Pure, any thread.
//
//   nvidia-gpu-5f3a90c1.sock   for one registration of nvidia.com/gpu by this program
//   nvidia-gpu.sock            NVIDIA's plugin, and this one if it does not register
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

namespace ndp::deviceplugin {

std::string FixedSocketName(std::string_view resource);
std::string RegistrationSocketName(std::string_view resource, std::uint32_t number);

// Whether the name has one of these two forms, for any resource.
bool IsPluginSocket(std::string_view file);
// Whether the name has the first form, for any resource.
bool IsRegistrationSocket(std::string_view file);
// Whether the name has one of the two forms, for this resource.
bool ServesResource(std::string_view file, std::string_view resource);

}  // namespace ndp::deviceplugin
