// Calls that reach a GPU's firmware, and so can fail, time out or hang as a test has set it.
#pragma once

#include "interface.h"

namespace standin {

// Both return kOk if the call may go on.
Status FirmwareTakesCommand(int gpu, Command command);
// For making or freeing a device or a subdevice.
Status FirmwareTakesObject(int gpu);

}  // namespace standin
