// The GPUs of a Windows Subsystem for Linux: one device, "all". One thread.
#pragma once

#include "cdi/devices.h"

namespace ndp::cdi {

// kNotFound if the NVIDIA driver that Windows shares, or /dev/dxg, is missing.
Result<GpuClass> DiscoverWsl(const Discovery& discovery);

}  // namespace ndp::cdi
