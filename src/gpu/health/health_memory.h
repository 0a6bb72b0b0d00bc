// What a GpuMonitor hands to the one of the next process, in the same boot.
#pragma once

#include <map>
#include <string>

#include "health/degraded_file.h"
#include "health/gpu_record.h"

namespace ndp::health {

struct HealthMemory {
  std::string module;  // the inode of /sys/module/nvidia; a new one means a reset
  std::map<std::string, GpuRecord> gpus;  // by UUID
  SavedDegraded degraded;
};

}  // namespace ndp::health
