// The plugin as a client of the container runtime. It makes no other call on that socket.
#pragma once

#include <filesystem>

#include "base/result.h"
#include "cdi/container_runtime.h"

namespace ndp::rpc {

// A cdi::AskCri. It blocks for up to five seconds, so it is not for the event loop. Errors have no
// text of the runtime.
Result<cdi::CriAnswer> AskCri(const std::filesystem::path& socket);

}  // namespace ndp::rpc
