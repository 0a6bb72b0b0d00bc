// Starts gRPC without the threads that ndp does not need (docs/adr/0011).
#pragma once

#include <thread>

namespace ndp::deviceplugin {

// Call it once, before anything else uses gRPC. The work is done on the returned thread, so that
// the driver can be opened meanwhile. Servers need not wait for it.
//
// After this, gRPC's timers never fire in this process. Do not use deadlines of calls, keepalive
// pings or alarms in the future. Use a timer of the event loop, or CompletionQueue::AsyncNext.
[[nodiscard]] std::jthread StartGrpc();

}  // namespace ndp::deviceplugin
