// From 1.65 on, gRPC logs through Abseil, and writes each closed connection to standard error.
// ThirdParty.cmake adds this file to all programs that have such a gRPC.
#include <absl/log/globals.h>

namespace {

// A failed assertion stays visible. GRPC_VERBOSITY is read later, and still works.
[[gnu::constructor]] void QuietGrpc() { absl::SetMinLogLevel(absl::LogSeverityAtLeast::kFatal); }

}  // namespace
