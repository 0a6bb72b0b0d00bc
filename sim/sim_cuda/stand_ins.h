// Stand-ins for the kernels of the selftest's active checks, which would take an interpreter hours.
// They take the same parameters, and leave the same kind of results.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "sim_cuda/device_memory.h"
#include "sim_cuda/device_model.h"

namespace ndp::sim {

class StandIn {
 public:
  // Nullopt if this is not the PTX of such a kernel.
  static std::optional<StandIn> For(std::string_view ptx);

  unsigned target() const { return target_; }  // 35 for sm_35
  bool tests_memory() const { return tests_memory_; }
  // Whether the faults of arithmetic apply to it.
  bool IsMeantBy(const CudaFaults& faults) const;

  struct Launch {
    unsigned blocks = 0, threads = 0;
    void** parameters = nullptr;
  };
  struct Outcome {
    double seconds = 0;
    bool was_wrong = false;
  };
  // Nullopt after an illegal address.
  std::optional<Outcome> Run(const Launch& launch, const DeviceModel& device,
                             DeviceMemory& memory) const;

 private:
  std::optional<Outcome> RunArithmetic(const Launch& launch, const DeviceModel& device,
                                       DeviceMemory& memory) const;

  std::string ptx_;
  unsigned target_ = 0;
  bool tests_memory_ = false;
};

}  // namespace ndp::sim
