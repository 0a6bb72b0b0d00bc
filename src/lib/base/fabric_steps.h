// Advice for a node whose fabric manager runs on the host of its virtual machine. Pure, any thread.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "base/reasons.h"

namespace ndp {

// Follows a step that names the fabric manager.
inline constexpr std::string_view kFabricStepOfGuest =
    "; in a virtual machine with only some GPUs of an NVSwitch board, the fabric manager runs on "
    "the host, so either the host must activate a partition for these GPUs, or the guest must "
    "disable NVLink with the module option NVreg_NvLinkDisable=1";

// A guest with so many GPUs runs its own fabric manager. The NVSwitches of a B200 board are not on
// the PCI bus, so their absence alone proves nothing.
inline constexpr std::size_t kGpusOfWholeBoard = 8;

struct BoardFacts {
  bool passed_through = false, has_nvswitch = false;
  std::size_t gpus = 0;  // of the node
};

// What to append to the step of a GPU's condition; usually empty. NoNvLinks and NvSwitchError need
// nothing, because they occur only on a node with NVSwitches.
inline std::string FabricStepOfGuest(const Reason& reason, const BoardFacts& board) {
  const bool names_manager = reason == Reason::kNotInFabric || reason == Reason::kNoFabric ||
                             reason == Reason::kFabricDegraded || reason == Reason::kNvLinkDown;
  const bool has_part =
      board.passed_through && !board.has_nvswitch && board.gpus < kGpusOfWholeBoard;
  return std::string(names_manager && has_part ? kFabricStepOfGuest : "");
}

}  // namespace ndp
