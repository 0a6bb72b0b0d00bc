#include "deviceplugin/grpc_runtime.h"

#include <grpc/event_engine/event_engine.h>
#include <grpc/grpc.h>
#include <grpc/support/log.h>

#include <memory>
#include <mutex>
#include <string_view>
#include <utility>

#include "base/log.h"

// gRPC installs no header for these two. If another version lacks them, linking fails.
void grpc_timer_manager_set_threading(bool enabled);  // NOLINT(readability-identifier-naming)
namespace grpc_event_engine::experimental {
std::unique_ptr<EventEngine> DefaultEventEngineFactory();
}

namespace ndp::deviceplugin {
namespace {

namespace engine = grpc_event_engine::experimental;

// gRPC makes an event engine for every process, but does not use it for connections that are
// already open. The engine has up to 33 threads, so this class starts it only if it is used.
class LazyEventEngine final : public engine::EventEngine {
 public:
  absl::StatusOr<std::unique_ptr<Listener>> CreateListener(
      Listener::AcceptCallback on_accept, absl::AnyInvocable<void(absl::Status)> on_shutdown,
      const engine::EndpointConfig& config,
      std::unique_ptr<engine::MemoryAllocatorFactory> memory) override {
    return Real().CreateListener(std::move(on_accept), std::move(on_shutdown), config,
                                 std::move(memory));
  }
  ConnectionHandle Connect(OnConnectCallback on_connect, const ResolvedAddress& address,
                           const engine::EndpointConfig& config, engine::MemoryAllocator memory,
                           Duration timeout) override {
    return Real().Connect(std::move(on_connect), address, config, std::move(memory), timeout);
  }
  bool CancelConnect(ConnectionHandle handle) override { return Real().CancelConnect(handle); }
  bool IsWorkerThread() override { return Real().IsWorkerThread(); }
  std::unique_ptr<DNSResolver> GetDNSResolver(
      const DNSResolver::ResolverOptions& options) override {
    return Real().GetDNSResolver(options);
  }
  void Run(Closure* task) override { Real().Run(task); }
  void Run(absl::AnyInvocable<void()> task) override { Real().Run(std::move(task)); }
  TaskHandle RunAfter(Duration delay, Closure* task) override {
    return Real().RunAfter(delay, task);
  }
  TaskHandle RunAfter(Duration delay, absl::AnyInvocable<void()> task) override {
    return Real().RunAfter(delay, std::move(task));
  }
  bool Cancel(TaskHandle handle) override { return Real().Cancel(handle); }

 private:
  EventEngine& Real() {
    std::call_once(started_, [this] { real_ = engine::DefaultEventEngineFactory(); });
    return *real_;
  }

  std::once_flag started_;
  std::shared_ptr<EventEngine> real_;  // shared, because it calls shared_from_this
};

// gRPC reports the mistakes of clients (garbage on a socket) as errors. Operators do not need them.
// A failed assertion ends the program, so it must be visible.
void LogForGrpc(gpr_log_func_args* args) {
  const bool fatal = std::string_view(args->message).starts_with("assertion failed");
  log::Write(fatal ? log::Level::kError : log::Level::kDebug, "grpc", {{"message", args->message}});
}

}  // namespace

std::jthread StartGrpc() {
  gpr_set_log_function(LogForGrpc);
  engine::SetEventEngineFactory([] { return std::make_unique<LazyEventEngine>(); });
  return std::jthread([] {
    grpc_init();  // never shut down, so that later servers start faster
    grpc_timer_manager_set_threading(false);
  });
}

}  // namespace ndp::deviceplugin
