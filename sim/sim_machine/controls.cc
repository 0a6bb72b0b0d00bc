#include "sim_machine/controls.h"

#include <algorithm>
#include <fstream>
#include <vector>

#include "base/text.h"

namespace ndp::sim {
namespace {

// After these a driver asks for a reset of the GPU, if it has recovery actions.
constexpr std::uint64_t kXidsThatNeedAReset[] = {46, 48,  62,  64,  74,  79,
                                                 95, 110, 119, 120, 140, 143};

void EndFaults(Gpu& gpu) {
  gpu.state = GpuState::kOk;
  for (Gpu::Number* fault :
       {&gpu.recovery_action, &gpu.remap_pending, &gpu.retired_pending, &gpu.ecc_errors}) {
    if (*fault > 0) *fault = 0;  // -1 stays: not supported
  }
}

}  // namespace

Status SendEvents(Simulation& simulation, std::string_view gpus, Event event, unsigned count) {
  std::vector<unsigned> slots;
  for (const std::string_view gpu : Split(gpus, ',')) {
    NDP_TRY(const unsigned slot, simulation.FindGpu(gpu));
    slots.push_back(slot);
  }
  return simulation.state().Write([&](Machine& machine) {
    for (unsigned i = 0; i < count * slots.size(); ++i) {
      event.slot = slots[i % slots.size()];
      machine.Send(event);
      Gpu::Number& action = machine.gpus[event.slot].recovery_action;
      const bool reset =
          event.type == kXidEvent && std::ranges::count(kXidsThatNeedAReset, event.data) != 0;
      if (action == 0 && reset) action = 1;
    }
  });
}

Status WriteKernelLog(const Simulation& simulation, std::string_view message) {
  const std::filesystem::path path = simulation.root() / KernelLogPath(simulation.machine());
  std::error_code error;
  // The size serves as the sequence number. A device has none, so a real log is never written.
  const auto size = std::filesystem::file_size(path, error);
  if (error) return ErrnoError(error.value(), path.string());
  std::ofstream file(path, std::ios::app);
  file << "4," << size << ',' << MonotonicNs() / 1000 << ",-;" << Printable(message) << std::endl;
  return file ? Status() : Error(Code::kInternal, "cannot write " + path.string());
}

void Reset(Gpu& gpu) {
  EndFaults(gpu);
  gpu.mig_mode = gpu.mig_pending;
  gpu.mig = {};
  gpu.fabric_suspended = false;
}

void PowerOn(Gpu& gpu) {
  const bool restored = !gpu.mig_by_client && gpu.mig_mode == gpu.mig_pending;
  const MigLayout layout = restored ? gpu.mig : MigLayout();
  Reset(gpu);
  gpu.mig = layout;
  gpu.confidential_ready = 0;
}

Status Clear(Simulation& simulation, std::optional<unsigned> slot) {
  return simulation.Change([&](Machine& machine) {
    EndRules(machine,
             [&](const Rule& rule) { return !slot || rule.slot == static_cast<int>(*slot); });
    for (unsigned i = 0; i < kMaxGpus; ++i) {
      Gpu& gpu = machine.gpus[i];
      if (!gpu.known || slot.value_or(i) != i) continue;
      EndFaults(gpu);
      if (gpu.remap_failure > 0) gpu.remap_failure = 0;
      if (gpu.temperature > 0) gpu.temperature = 34;
      gpu.compute_mode = 0;
      gpu.cuda_faults = {};
      gpu.mig_monitor = true;
      if (gpu.fabric_state != 0) gpu.fabric_state = 3;
      gpu.fabric_status = 0;
      gpu.fabric_suspended = false;
      for (Gpu::Number* fault :
           {&gpu.nvlinks_down, &gpu.fabric_health, &gpu.clock_reasons, &gpu.unrepairable,
            &gpu.pcie_replay_rate, &gpu.sram_threshold, &gpu.pcie_generation}) {
        if (*fault > 0) *fault = 0;
      }
      gpu.pcie_lanes = Gpu().pcie_lanes;
      gpu.bmc_power_limit = -1;
      if (gpu.vgpu_license == 0) gpu.vgpu_license = 1;
    }
  });
}

}  // namespace ndp::sim
