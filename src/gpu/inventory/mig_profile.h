// The name of a MIG profile, as NVIDIA's tools print it: [<c>c.]<g>g.<gb>gb[+attr|-attr].
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "nvml/driver.h"

namespace ndp::inventory {

// Empty if any part of it is unknown: a name without its attribute is the name of another profile.
std::string MigProfileName(const nvml::MigDevice& device,
                           std::optional<std::uint64_t> gpu_memory_bytes);

}  // namespace ndp::inventory
