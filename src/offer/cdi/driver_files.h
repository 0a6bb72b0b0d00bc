// The driver's files besides its versioned libraries. All are optional: what the node lacks is left
// out. One thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "cdi/discovery.h"
#include "cdi/libraries.h"

namespace ndp::cdi {

// The sockets of the driver's daemons.
void AddSockets(const Discovery& discovery, Edits& edits);
void AddFirmware(const Discovery& discovery, std::string_view driver_version, Edits& edits);
void AddPrograms(const Discovery& discovery, Edits& edits);
// What OpenGL, Vulkan, EGL and X need. Returns the links to these files, as SymlinkArgs.
std::vector<std::string> AddGraphics(const Discovery& discovery, DriverSearch& search,
                                     const DriverLibraries& driver, Edits& edits);

}  // namespace ndp::cdi
