#include "cdi/cuda_compat.h"

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "nvml/abi.h"

namespace ndp::cdi {

bool TakesCompatLibrary(const inventory::Gpu& gpu) {
  constexpr unsigned kBrandNvs = 3;
  constexpr unsigned kRefused[] = {kBrandNvs, nvml::abi::kBrandGeForce, nvml::abi::kBrandTitan,
                                   nvml::abi::kBrandGeForceRtx, nvml::abi::kBrandTitanRtx};
  return std::ranges::count(kRefused, gpu.brand.value_or(0)) == 0;
}

bool CompatLibraryHangsWithMps(std::string_view driver_version) {
  // Servers 535, 550, 555 and 575 were seen to hang, and 590 to serve a client of 595.
  const auto branch = ParseUnsigned(driver_version.substr(0, driver_version.find('.')));
  return branch && (*branch < 570 || *branch == 575);
}

std::string_view CompatDirectory(const inventory::MachineState& machine) {
  const auto runs_cuda_13 = [](const inventory::Gpu& gpu) {
    return gpu.brand.value_or(0) != 0 && TakesCompatLibrary(gpu) && gpu.compute_capability &&
           *gpu.compute_capability >= std::pair(7, 5);
  };
  if (machine.gpus.empty() || !std::ranges::all_of(machine.gpus, runs_cuda_13)) return {};
  const std::string_view version = machine.driver.driver_version;
  const std::string_view branch = version.substr(0, version.find('.'));
  if (branch == "535" || branch == "570") return "/usr/local/cuda-13/compat";
  // The library of CUDA 13.2 no longer lists these.
  if (branch == "550" || branch == "565" || branch == "575") return "/usr/local/cuda-13.0/compat";
  return {};
}

}  // namespace ndp::cdi
