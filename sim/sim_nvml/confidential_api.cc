// NVML's functions for confidential computing. They answer for the whole machine.
#include <algorithm>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

bool AnyGpuHas(const Target& target, Gpu::Number Gpu::* field, Gpu::Number value) {
  return Library::Get().state()->Read([&](const Machine& machine) {
    return std::ranges::any_of(target.view->slots,
                               [&](unsigned slot) { return machine.gpus[slot].*field == value; });
  });
}

}  // namespace

NVML_API int nvmlSystemGetConfComputeSettings(abi::ConfidentialSettings* settings) {
  NVML_BEGIN();
  if (settings == nullptr) return kInvalidArgument;
  if (settings->version != abi::kConfidentialSettingsV1) return kArgumentVersionMismatch;
  constexpr unsigned kProduction = 2;
  const bool on = AnyGpuHas(target, &Gpu::confidential, Gpu::kConfidentialOn);
  const bool protected_pcie = AnyGpuHas(target, &Gpu::confidential, Gpu::kProtectedPcie);
  return Set(settings,
             abi::ConfidentialSettings{.version = abi::kConfidentialSettingsV1,
                                       .environment = on || protected_pcie ? kProduction : 0,
                                       .feature = on ? 1U : 0U,
                                       .multi_gpu_mode = protected_pcie ? 1U : 0U});
}
NVML_API int nvmlSystemGetConfComputeGpusReadyState(unsigned* ready) {
  NVML_BEGIN();
  return Set(ready, AnyGpuHas(target, &Gpu::confidential_ready, 1));
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
