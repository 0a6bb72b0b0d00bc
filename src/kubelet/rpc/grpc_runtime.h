// Starts gRPC for this process.
#pragma once

#include <thread>

namespace ndp::rpc {

// Call it once, before anything else uses gRPC. The work is done on the returned thread, so that
// the driver can be opened meanwhile. Servers need not wait for it.
[[nodiscard]] std::jthread StartGrpc();

}  // namespace ndp::rpc
