// Decides when to register a resource at the kubelet, with which socket name, and when to register
// it again. A state machine: it acts only through its Host. Loop thread only.
//
// It follows from how kubelets behave:
// - During Register the kubelet connects to our socket. So serve first, then register.
// - A kubelet that starts removes all sockets in its directory, and then creates kubelet.sock. It
//   may do so while it tries to connect to our socket. So we put a removed socket back at once.
// - Kubelet 1.37 refuses a socket path that it believes to be connected, perhaps for ever. So each
//   Register uses a new path. The old one is served until its streams end.
// - If the kubelet's stream ends, the resource is not registered any more, even if kubelet.sock is
//   still the same.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "os/file.h"

namespace ndp::deviceplugin {

class Registration {
 public:
  // None of these may call a function of Registration.
  class Host {
   public:
    virtual ~Host() = default;
    // Makes sure that we listen at a socket with this file name. kNotFound: the directory is
    // missing.
    virtual Status EnsureSocket(const std::string& endpoint) = 0;
    // Stops listening and removes the file. Connections stay open.
    virtual void RemoveSocket(const std::string& endpoint) = 0;
    // Connects to the kubelet, for the Register that follows. Returns the identity of the kubelet's
    // socket file.
    virtual Result<os::FileIdentity> Connect() = 0;
    // OnRegistered has the answer, also after CancelRegister.
    virtual void Register(const std::string& endpoint) = 0;
    virtual void CancelRegister(const std::string& endpoint) = 0;
    // Sends the list again on every stream.
    virtual void Resend() = 0;
  };

  struct Options {
    std::string resource;      // "nvidia.com/gpu"
    bool with_kubelet = true;  // false: only serve, with a fixed socket name
    std::uint64_t seed = 0;    // of names and jitter
  };

  // After a registration that has lasted this long, the next one follows at once.
  static constexpr Duration kStable = std::chrono::seconds(10);
  static constexpr Duration kFirstConnectDelay = std::chrono::milliseconds(1);
  static constexpr Duration kFirstDelay = std::chrono::milliseconds(50);
  static constexpr Duration kLongestDelay = std::chrono::seconds(5);
  // The last list of an instance that was ending may have replaced our first one, so it is sent
  // again.
  static constexpr Duration kResendAfter = std::chrono::seconds(60);
  // Sockets are made a little before their Register. If two instances register within this time, we
  // do not know which was first.
  static constexpr Duration kSameTime = std::chrono::milliseconds(500);
  // The kubelet opens its stream right after Register. If it does not, we register again, and wait
  // twice as long the next time.
  static constexpr Duration kStreamWithin = std::chrono::seconds(1);
  static constexpr Duration kLongestStreamWithin = std::chrono::seconds(30);
  // The same if another instance has just ended. A kubelet up to 1.36 may then have closed our
  // connection instead of that one's, and we cannot see that.
  static constexpr Duration kStreamAfterPeer = std::chrono::milliseconds(30);

  Registration(Host& host, const Clock& clock, Options options);

  void Start();
  // A file was removed from the directory. Names of other files are ignored.
  void OnSocketVanished(const std::string& endpoint);
  // The identity of the kubelet's socket now. Called when it may have changed.
  void OnKubeletSocket(const os::FileIdentity& identity);
  void OnRegistered(const std::string& endpoint, const Status& result);
  // `stream` is unique in the process.
  void OnStreamOpened(const std::string& endpoint, std::uint64_t stream);
  void OnStreamEnded(const std::string& endpoint, std::uint64_t stream);
  // Another instance with this resource has ended. Its socket was made at that time. If it may have
  // registered after us, we register again: a kubelet up to 1.36 sends requests only to the newest
  // registration, and to none when that one has ended.
  void OnPeerEnded(WallTime made);
  // Registers again, because the kubelet reads our options only then.
  void OnOptionsChanged();
  // Puts back sockets that are missing.
  void CheckSockets();
  // When to call OnTime next. It may also be called earlier.
  std::optional<MonoTime> next() const;
  void OnTime();

  // No further Register, but open streams stay. For a resource that is being retired.
  void Cease();
  // Removes all sockets. Nothing happens after this.
  void Stop();

  struct State {
    bool wanted = true;       // false: without a kubelet
    bool registered = false;  // Register succeeded, and its stream is open
    std::string endpoint;     // file name of the socket
    std::optional<WallTime> since;
    std::string last_error;  // until a registration succeeds
    std::uint64_t registrations = 0;
    std::uint64_t losses = 0;
    bool operator==(const State&) const = default;
  };
  State state() const;
  // Whether the kubelet opened the stream because of a Register, perhaps an earlier one.
  bool IsKubelets(std::uint64_t stream) const;
  bool owns(const std::string& endpoint) const { return endpoints_.contains(endpoint); }

 private:
  struct Endpoint {
    bool used = false;         // its Register has been sent
    bool registering = false;  // and not answered yet
    // The kubelet's stream: the first one that was opened after Register was sent.
    std::optional<std::uint64_t> primary;
    std::set<std::uint64_t> streams;
    bool primary_alive() const { return primary && streams.contains(*primary); }
  };
  enum class Phase { kNew, kConnecting, kRegistering, kRegistered, kServing, kCeased };

  void Attempt();
  void NewEndpoint();
  void ConnectLater(const Error& error, bool known);
  void TryLater(Duration delay);
  void BecomeRegistered();
  void RegisterAgain();
  void Lose(const std::string& why);
  void DropCurrent();
  void ReleaseIfIdle(const std::string& endpoint);
  Duration Delay(int failures);
  void OnFailure(const Error& error, bool known);

  Host& host_;
  const Clock& clock_;
  const Options options_;
  std::mt19937_64 random_;

  Phase phase_ = Phase::kNew;
  std::map<std::string, Endpoint> endpoints_;
  std::string current_;       // key of endpoints_, or empty
  os::FileIdentity kubelet_;  // at the last connect
  os::FileIdentity seen_;     // at the last connect or OnKubeletSocket
  int failures_ = 0;
  Duration connect_delay_ = kFirstConnectDelay;
  Duration repair_delay_ = kFirstConnectDelay;
  Duration stream_within_ = kStreamWithin;
  // Another instance has ended. The next failure may be caused by that, so we try again at once.
  bool peer_ended_ = false;
  // It ended during our Register and may have registered after us, so we must register again.
  bool newer_ended_ = false;
  bool options_changed_ = false;  // since the last Register was sent

  std::optional<MonoTime> attempt_at_;
  std::optional<MonoTime> repair_at_;
  std::optional<MonoTime> resend_at_;
  std::optional<MonoTime> stream_by_;

  std::optional<MonoTime> registered_at_;
  WallTime sent_at_{};  // when the last Register was sent
  std::optional<WallTime> since_;
  std::string last_error_;
  std::uint64_t registrations_ = 0;
  std::uint64_t losses_ = 0;
};

}  // namespace ndp::deviceplugin
