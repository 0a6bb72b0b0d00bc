// The gRPC server of one resource: answers the kubelet's calls from the resource's snapshot, and
// sends the device list to its streams. It opens no sockets: its owner passes it the connections.
//
// It has a thread of its own. One other thread (the loop) may call its methods. They return at
// once, except the destructor.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <variant>

#include "base/clock.h"
#include "base/metrics.h"
#include "base/result.h"
#include "deviceplugin/resource_view.h"
#include "os/unique_fd.h"

namespace ndp::rpc {
class Queue;
}

namespace ndp::deviceplugin {

class Service;

// What a server reports to its owner.
struct StreamOpened {
  std::string endpoint;      // the socket that the client connected to
  std::uint64_t stream = 0;  // unique in the process
};
struct StreamEnded {
  std::string endpoint;
  std::uint64_t stream = 0;
};
// A list is on the wire.
struct ListSent {
  std::uint64_t stream = 0;
  std::uint64_t version = 0;
};
struct Registered {
  std::string endpoint;
  Status result;
};
// After Retire: no stream is left.
struct Retired {};
// The owner logs this, because a write to the log can block.
struct UnhealthyAllocated {
  std::string uuid;
};

using ServerEvent =
    std::variant<StreamOpened, StreamEnded, ListSent, Registered, Retired, UnhealthyAllocated>;

// Counters of one resource's server. Thread-safe.
struct ServerMetrics {
  ServerMetrics(metrics::Registry& registry, const metrics::Labels& labels);

  metrics::Counter& allocations;
  metrics::Counter& allocation_errors;
  metrics::Histogram& allocation_seconds;
  metrics::Counter& preferred;
  metrics::Counter& preferred_errors;
  metrics::Counter& lists_sent;
  metrics::Gauge& streams;
  metrics::Counter& registrations;
  metrics::Counter& registrations_lost;
};

class PluginServer {
 public:
  // `on_event` is called on the server's own thread. `clock` and `metrics` must outlive the server.
  PluginServer(std::shared_ptr<const ResourceView> view, const Clock& clock, ServerMetrics& metrics,
               std::function<void(ServerEvent)> on_event);
  // Ends all streams and calls without a further list. Takes milliseconds.
  ~PluginServer();
  PluginServer(const PluginServer&) = delete;
  PluginServer& operator=(const PluginServer&) = delete;

  // A non-blocking connection that a client has opened to this socket.
  void Adopt(os::UniqueFd connection, std::string endpoint);
  // Registers over a connection to the kubelet. A Registered event has the answer, also after
  // CancelRegister.
  void Register(os::UniqueFd kubelet, std::string endpoint);
  void CancelRegister(std::string endpoint);

  // Calls are answered from this snapshot now. If its list differs from the last one, every stream
  // gets it. Returns the version of the list, as in ListSent.
  std::uint64_t Show(std::shared_ptr<const ResourceView> view);
  // Sends the list again, as a new version.
  std::uint64_t Resend();
  // Sends an empty list and ends the streams; then a Retired event comes.
  void Retire();

  // Calls back on the server's thread, also if the server is being destroyed.
  void Ping(std::move_only_function<void()> pong);

 private:
  std::shared_ptr<const ResourceView> view_;
  std::uint64_t version_ = 1;
  std::unique_ptr<Service> service_;
  std::unique_ptr<rpc::Queue> queue_;
};

}  // namespace ndp::deviceplugin
