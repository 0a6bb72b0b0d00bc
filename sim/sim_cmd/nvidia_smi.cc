// A stand-in for the part of nvidia-smi that a reset needs. The real program does not run on the
// simulated library. The machine's /usr/bin/nvidia-smi is a script that calls this.
#include <fmt/format.h>

#include "base/text.h"
#include "sim_cmd/commands.h"
#include "sim_machine/controls.h"

namespace ndp::sim {
namespace {

// The exit codes are those of its manual.
int SmiAnswer(int code, std::string_view text) {
  fmt::print("{}\n", text);
  return code;
}

}  // namespace

int RunNvidiaSmi(const std::string& dir, const std::vector<std::string>& args) {
  // As nvidia-mig-parted calls it.
  if (args.size() == 3 && args[0] == "-r" && args[1] == "-i") {
    for (const std::string_view each : Split(args[2], ',')) {
      const int code = RunNvidiaSmi(dir, {"-i", std::string(each), "--gpu-reset"});
      if (code != 0) return code;
    }
    return 0;
  }
  if (args.size() < 3 || args[0] != "-i") return SmiAnswer(2, "expected -i GPU and an action");
  auto simulation = Simulation::Open(dir);
  if (!simulation.ok()) return SmiAnswer(255, simulation.error().message());
  if (!simulation->machine().driver_loaded) return SmiAnswer(9, "the driver is not loaded");
  const auto slot = simulation->FindGpu(args[1]);
  if (!slot.ok() || !simulation->machine().gpus[*slot].present) return SmiAnswer(6, "no such GPU");
  const Gpu& gpu = simulation->machine().gpus[*slot];
  if (gpu.state == GpuState::kLost) return SmiAnswer(15, "the GPU is lost");
  const auto change = [&](const auto& how, const std::string& done = "done") {
    const Status changed = simulation->Change([&](Machine& machine) { how(machine.gpus[*slot]); });
    return changed.ok() ? SmiAnswer(0, done) : SmiAnswer(4, changed.error().message());
  };

  const std::string action = Join(std::span(args).subspan(2), " ");
  if (action == "--query-gpu=persistence_mode --format=csv,noheader") {
    return SmiAnswer(0, gpu.persistence_mode > 0 ? "Enabled" : "Disabled");
  }
  if (action.starts_with("--query-compute-apps=")) return 0;  // CUDA's processes are not tracked
  if (action == "-pm 0" || action == "-pm 1") {
    return change([&](Gpu& changed) { changed.persistence_mode = action == "-pm 1" ? 1 : 0; });
  }
  if (action != "--gpu-reset") return SmiAnswer(2, action + " is not simulated");
  if (gpu.persistence_mode > 0 || !simulation->CheckUnused().ok()) {
    return SmiAnswer(255, "In use by another client");
  }
  // The words of the real program of drivers 535 and 550.
  return change([](Gpu& changed) { Reset(changed); },
                fmt::format("GPU {} was successfully reset.", args[1]));
}

}  // namespace ndp::sim
