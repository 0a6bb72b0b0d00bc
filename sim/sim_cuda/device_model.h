// The size and the speed of a simulated CUDA device.
#pragma once

#include <cstdint>

#include "sim_cuda/devices.h"

namespace ndp::sim {

struct DeviceModel {
  unsigned multiprocessors = 0;
  unsigned memory_kilohertz = 0, memory_bus_bits = 0;
  std::uint64_t total_bytes = 0, free_bytes = 0;  // without what this process has allocated
  double link_bytes_per_second = 0;
  CudaFaults faults;

  double memory_bytes_per_second() const { return 2e3 * memory_kilohertz * memory_bus_bits / 8; }
};

// As the machine is now.
DeviceModel ModelOfDevice(const Machine& machine, const CudaDevice& device);

}  // namespace ndp::sim
