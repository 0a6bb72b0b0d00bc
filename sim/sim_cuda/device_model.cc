#include "sim_cuda/device_model.h"

#include <algorithm>

#include "sim_state/mig.h"

namespace ndp::sim {
namespace {

// Each GPU is like one of three. Source: NVIDIA's data sheets of the H100 SXM, the A100 40GB and
// the T4.
DeviceModel ModelOfKind(const Gpu& gpu) {
  constexpr unsigned kHopper = 9;
  // The link has its highest speed, because a GPU raises that for a copy.
  const double lanes = std::min(gpu.port_lanes == 0 ? 16 : gpu.port_lanes, 16U);
  const auto link = [&](double gigatransfers) {
    return gigatransfers * 1e9 * 128 / 130 * lanes / 8;
  };
  if (gpu.architecture >= kHopper) return {132, 2'619'000, 5120, 0, 0, link(32)};
  if (gpu.architecture >= kAmpere) return {108, 1'215'000, 5120, 0, 0, link(16)};
  return {40, 5'001'000, 256, 0, 0, link(8)};
}

}  // namespace

DeviceModel ModelOfDevice(const Machine& machine, const CudaDevice& device) {
  const Gpu& gpu = machine.gpus[device.slot];
  DeviceModel model = ModelOfKind(gpu);
  const auto* mig = std::ranges::find_if(
      gpu.mig, [&](const MigDevice& each) { return each.used && device.uuid == each.uuid; });
  if (mig != gpu.mig.end()) {
    const MigProfile& profile = ProfileOf(gpu, *mig);
    model.multiprocessors = profile.multiprocessors * mig->slices / profile.slices;
    model.memory_bus_bits =
        model.memory_bus_bits * profile.memory_slices / gpu.mig_table.memory_slices;
    model.total_bytes = model.free_bytes = std::uint64_t{profile.memory_mib} << 20U;
  } else if (gpu.memory_mib == 0) {
    model.total_bytes = model.free_bytes = std::uint64_t{8} << 30U;  // that of the system
  } else {
    model.total_bytes = (gpu.memory_mib << 20U) - gpu.reserved_bytes();
    model.free_bytes = model.total_bytes - gpu.used_bytes();
  }
  const int instance = gpu.cuda_faults.gpu_instance;
  if (instance == CudaFaults::kAll ||
      (mig != gpu.mig.end() && mig->gpu_instance == static_cast<unsigned>(instance))) {
    model.faults = gpu.cuda_faults;
  }
  return model;
}

}  // namespace ndp::sim
