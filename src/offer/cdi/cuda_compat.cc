#include "cdi/cuda_compat.h"

#include <algorithm>

#include "nvml/abi.h"

namespace ndp::cdi {

bool TakesCompatLibrary(const inventory::Gpu& gpu) {
  constexpr unsigned kBrandNvs = 3;
  constexpr unsigned kRefused[] = {kBrandNvs, nvml::abi::kBrandGeForce, nvml::abi::kBrandTitan,
                                   nvml::abi::kBrandGeForceRtx, nvml::abi::kBrandTitanRtx};
  return std::ranges::count(kRefused, gpu.brand.value_or(0)) == 0;
}

}  // namespace ndp::cdi
