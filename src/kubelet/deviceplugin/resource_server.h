// One resource at the kubelet: its sockets, its registration and its gRPC server. Loop thread only.
//
//   ResourceServer server(view, {.socket_dir = …, .kubelet_socket = …}, deps);
//   server.Update(next_view);               // if something has changed
//   server.OnDirectoryEvent(change, name);  // for each change in socket_dir
//   server.Retire([] { … });                // when no pod holds any of it
//
// The destructor ends the streams without a further list and removes the sockets, as is right after
// SIGTERM.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/metrics.h"
#include "deviceplugin/listed_ids.h"
#include "deviceplugin/peers.h"
#include "deviceplugin/plugin_server.h"
#include "deviceplugin/registration.h"
#include "deviceplugin/resource_view.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/unix_socket.h"

namespace ndp::deviceplugin {

class ResourceServer final : private Registration::Host {
 public:
  struct Deps {
    os::EventLoop& loop;
    const Clock& clock;
    metrics::Registry& metrics;
  };
  struct Options {
    std::filesystem::path socket_dir;      // for our sockets
    std::filesystem::path kubelet_socket;  // in the same directory; empty: do not register
    // state() or unhealthy() have changed. Must not destroy the server.
    std::function<void()> on_change = [] {};
    // The kubelet connects to our socket before it answers, and tries that for up to 10 s. A
    // shorter deadline would register twice. We cancel the call ourselves: a deadline of gRPC's
    // would need a timer.
    Duration register_within = std::chrono::seconds(15);
    Duration peer_probe = std::chrono::seconds(1);
  };

  // How long a retiring server waits until its empty list is sent.
  static constexpr Duration kRetireWithin = std::chrono::seconds(1);
  // Serves at once, and registers as soon as there is a kubelet.
  ResourceServer(std::shared_ptr<const ResourceView> view, Options options, Deps deps);
  ~ResourceServer() override;
  ResourceServer(const ResourceServer&) = delete;
  ResourceServer& operator=(const ResourceServer&) = delete;

  // Calls are answered from this snapshot now. Streams get its list if it differs from the last
  // one.
  void Update(std::shared_ptr<const ResourceView> view);
  // Sends the list again. False if no kubelet would get it, or if it would replace the list of
  // a newer instance.
  bool RepeatList();
  // Sends the list again, even if it replaces that of a newer instance.
  void Resend() override;
  // Sends an empty list and ends the streams. Then calls `done`, which may destroy the server.
  void Retire(std::function<void()> done);

  void OnDirectoryEvent(os::DirectoryChange change, std::string_view name);
  // Looks for changes without an event. A few times a minute is enough.
  void Poll();
  // Calls back on the loop when the server's thread has answered, also if the server is destroyed
  // in the meantime.
  void Ping(std::function<void()> pong);

  const std::string& resource() const { return view_->name(); }
  const std::shared_ptr<const ResourceView>& view() const { return view_; }
  Registration::State state() const { return registration_.state(); }
  bool retiring() const { return retired_ != nullptr; }
  std::size_t streams() const { return streams_.size(); }
  // The last list that the kubelet may have got (null: none), and since when it has had ids as
  // Unhealthy. For StayingIds.
  const ResourceView* shown() const { return has_sent_register_ ? view_.get() : nullptr; }
  const UnhealthyAtKubelet& unhealthy() const { return unhealthy_; }

 private:
  Status EnsureSocket(const std::string& endpoint) override;
  void RemoveSocket(const std::string& endpoint) override;
  Result<os::FileIdentity> Connect() override;
  void Register(const std::string& endpoint) override;
  void CancelRegister(const std::string& endpoint) override;

  void OnServerEvent(const ServerEvent& event);
  void CheckKubeletSocket();
  void FindPeers();
  // Without a kubelet, our socket has the name that NVIDIA's plugin uses. kUnavailable while
  // another plugin listens there, or may be about to.
  Status CheckFixedNameIsFree(const std::string& endpoint);
  // After each call of the registration: sets its timer, and reports what has changed.
  void Settle(bool changed = false);
  void FinishRetiring();

  const Options options_;
  const Deps deps_;
  ServerMetrics metrics_;
  std::shared_ptr<const ResourceView> view_;
  bool has_sent_register_ = false;
  // From when the fixed name may be taken. Not set if it was in use at the last check.
  std::optional<MonoTime> fixed_name_free_at_ = MonoTime::min();
  std::map<std::uint64_t, std::shared_ptr<const ResourceView>> offered_;  // by version
  UnhealthyAtKubelet unhealthy_;
  std::set<std::uint64_t> streams_;

  Registration registration_;
  Registration::State last_state_;
  Peers peers_;
  std::map<std::string, std::unique_ptr<os::UnixListener>> listeners_;
  std::vector<std::string> removed_;  // our last sockets; their events may still come
  os::UniqueFd kubelet_;
  std::map<std::string, os::EventLoop::Handle> deadlines_;  // of Registers, by socket
  std::function<void()> retired_;

  os::EventLoop::Handle timer_;
  os::EventLoop::Handle retire_timer_;
  std::shared_ptr<ResourceServer*> self_;  // for tasks that may run after the destructor
  std::unique_ptr<PluginServer> server_;   // destroyed first
};

// Removes the sockets that killed instances of this program have left, and returns their number.
// Call it before the first server starts.
std::size_t RemoveDeadSockets(const std::filesystem::path& socket_dir);

}  // namespace ndp::deviceplugin
