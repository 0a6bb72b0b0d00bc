// `ndp-sim cuda`
#include <fmt/format.h>

#include "base/text.h"
#include "sim_cmd/commands.h"
#include "sim_machine/simulation.h"

namespace ndp::sim {

Status SetCudaFaults(const SimOptions& options) {
  CudaFaults faults = options.cuda;
  if (options.instruction.size() >= sizeof faults.instruction) {
    return Error(Code::kInvalidArgument, fmt::format("--instruction has more than {} characters",
                                                     sizeof faults.instruction - 1));
  }
  SetText(faults.instruction, options.instruction);
  if (const std::string& text = options.multiprocessor; !text.empty()) {
    const int number = ParseWhole<int>(text, 10).value_or(-1);
    if (number < 0 && text != "all") {
      return Error(Code::kInvalidArgument,
                   fmt::format("--wrong-multiprocessor {}: must be a number or all", text));
    }
    faults.wrong_multiprocessor = number < 0 ? CudaFaults::kAll : number;
  }
  NDP_TRY(Simulation simulation, Simulation::Open(options.dir));
  NDP_TRY(const unsigned slot, simulation.FindGpu(options.gpu));
  return simulation.Change([&](Machine& machine) { machine.gpus[slot].cuda_faults = faults; });
}

}  // namespace ndp::sim
