// The answers of a machine with H100s. A command without an answer gets kNotSupported.
#pragma once

#include <cstdint>

#include "interface.h"

namespace standin {

constexpr uint16_t kPciVendor = 0x10de;
constexpr uint16_t kPciDevice = 0x2330;

// For a client's root object.
Status SystemControl(const ControlCall& call);
// For all objects of a GPU.
Status GpuControl(int gpu, const ControlCall& call);
// Those of them that libcuda needs.
Status ComputeControl(int gpu, const ControlCall& call);
// Those of them that are about MIG.
Status MigControl(int gpu, const ControlCall& call);

}  // namespace standin
