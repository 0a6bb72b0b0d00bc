// What health checks read of a GPU, as the commands print it. Pure.
#pragma once

#include "doc/value.h"
#include "nvml/driver.h"

namespace ndp::health {

// Values that the driver does not know are left out.
doc::Value SampleDocument(const nvml::HealthSample& sample, const nvml::GpuCounters& counters);

}  // namespace ndp::health
