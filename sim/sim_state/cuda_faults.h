// What `ndp-sim cuda` sets for a GPU. It does not change the first kernel of `ndp selftest`.
#pragma once

#include <cstdint>

namespace ndp::sim {

struct CudaFaults {
  static constexpr int kNone = -1, kAll = -2;

  int gpu_instance = kAll;       // whose MIG devices have these faults
  bool once = false;             // in each process, only the first result is wrong
  bool not_initialized = false;  // cuInit fails with that error

  // Of the arithmetic kernels whose PTX contains `instruction`.
  char instruction[48] = {};
  int wrong_multiprocessor = kNone;
  bool does_not_compile = false;

  std::int64_t bad_cell_mib = kNone;  // its place in the device's free memory
  std::int64_t allocatable_mib = kNone;
  bool ecc_error = false, hangs = false;  // in the memory kernel
  bool bad_copy = false;

  // In percent of the usual speed of arithmetic, and of the peaks of the memory and the link.
  double compute_speed = 100, memory_speed = 90.3, copy_speed = 85.2;
};

}  // namespace ndp::sim
