#include "rpc/grpc_runtime.h"

#include <absl/time/time.h>
#include <grpc/grpc.h>
#include <grpc/support/log.h>
#include <grpc/support/sync.h>
#include <grpcpp/grpcpp.h>

#include <chrono>
#include <latch>
#include <string_view>

#include "base/log.h"

namespace ndp::rpc {
namespace {

// gRPC reports the mistakes of clients (garbage on a socket) as errors. Operators do not need them.
// A failed assertion ends the program, so it must be visible. From 1.65 on, gRPC has no such hook;
// see cmake/quiet_grpc.cc.
void RedirectGrpcLog() {
#if !defined(GRPC_CPP_VERSION_MINOR) || (GRPC_CPP_VERSION_MAJOR == 1 && GRPC_CPP_VERSION_MINOR < 65)
  gpr_set_log_function([](gpr_log_func_args* args) {
    const bool fatal = std::string_view(args->message).starts_with("assertion failed");
    log::Write(fatal ? log::Level::kError : log::Level::kDebug, "grpc",
               {{"message", args->message}});
  });
#endif
}

// gRPC formats the local time when it closes a channel, as after Register. The first time, that
// reads /etc/localtime, on the thread that answers the kubelet.
void LoadTimeZone() { absl::LocalTimeZone(); }

// gRPC's locks read the number of processors from /sys when two threads first compete for one.
// Let that happen now, and not during a call of the kubelet.
void CompeteForLock() {
  gpr_mu lock;
  gpr_mu_init(&lock);
  gpr_mu_lock(&lock);
  std::latch started(1);
  std::thread other([&] {
    started.count_down();
    gpr_mu_lock(&lock);
    gpr_mu_unlock(&lock);
  });
  started.wait();
  std::this_thread::sleep_for(std::chrono::milliseconds(20));
  gpr_mu_unlock(&lock);
  other.join();
  gpr_mu_destroy(&lock);
}

}  // namespace

std::jthread StartGrpc() {
  RedirectGrpcLog();
  LoadTimeZone();
  return std::jthread([] {
    grpc_init();  // never shut down, so that later servers start faster
    CompeteForLock();
  });
}

}  // namespace ndp::rpc
