// Device ids as the kubelet sees them: "GPU-5f3a", or "GPU-5f3a::3" for replica 3 of a shared GPU.
#pragma once

#include <cstdint>
#include <optional>
#include <string_view>

namespace ndp {

// The id without the replica number.
std::string_view StripReplica(std::string_view id);

// "3", or as tables print it: "GPU3", "gpu3", "GPU 3".
std::optional<std::uint64_t> ParseGpuIndex(std::string_view text);

// On Tegra and WSL, one device stands for all GPUs.
bool IsAllGpus(std::string_view device);

// Whether it has a form that we (and NVIDIA's plugin) use: "GPU-…", "MIG-…", "tegra", on WSL "all".
// Other plugins may offer nvidia.com resources with other ids.
bool IsOwnIdForm(std::string_view id);

}  // namespace ndp
