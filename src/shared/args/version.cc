#include <fmt/format.h>

#include "args/program.h"
#include "ndp_version.h"  // written at build time

namespace ndp::args {

std::string VersionText() { return fmt::format("ndp {} (commit {})", NDP_VERSION, NDP_COMMIT); }

}  // namespace ndp::args
