#include "deviceplugin/registration.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "instances/socket_name.h"

namespace ndp::deviceplugin {
namespace {

// That is a condition already.
bool IsDirectoryMissing(const Error& error) { return error.code() == Code::kNotFound; }

// A kubelet creates its socket and then listens, but a busy machine can stop it in between. After a
// reboot it admits its pods soon after that, so we must not be asleep when it listens.
bool ListensSoon(const os::FileIdentity& socket, WallTime now) {
  const WallTime made{std::chrono::nanoseconds(socket.modified_ns)};
  return made <= now && now - made < std::chrono::milliseconds(500);
}

}  // namespace

Registration::Registration(Host& host, const Clock& clock, Options options)
    : host_(host), clock_(clock), options_(std::move(options)), random_(options_.seed) {}

void Registration::Start() {
  NDP_CHECK(phase_ == Phase::kNew);
  phase_ = Phase::kConnecting;
  Attempt();
}

void Registration::Attempt() {
  attempt_at_.reset();
  phase_ = Phase::kConnecting;
  if (current_.empty()) NewEndpoint();
  if (const Status made = host_.EnsureSocket(current_); !made.ok()) {
    return ConnectLater(made.error(), IsDirectoryMissing(made.error()));
  }
  if (!options_.with_kubelet) {
    connect_delay_ = kFirstConnectDelay;
    phase_ = Phase::kServing;
    last_error_.clear();
    log::Info("serving without a kubelet", {{"resource", options_.resource}, {"socket", current_}});
    return;
  }
  const auto identity = host_.Connect();
  if (!identity.ok()) {
    if (ListensSoon(seen_, clock_.Wall())) connect_delay_ = kFirstConnectDelay;
    return ConnectLater(identity.error(), /*known=*/false);
  }
  connect_delay_ = kFirstConnectDelay;
  kubelet_ = *identity;
  seen_ = *identity;
  Endpoint& endpoint = endpoints_.at(current_);
  endpoint.used = true;
  endpoint.registering = true;
  phase_ = Phase::kRegistering;
  newer_ended_ = false;
  options_changed_ = false;
  sent_at_ = clock_.Wall();
  host_.Register(current_);
}

void Registration::NewEndpoint() {
  do {
    current_ = options_.with_kubelet
                   ? instances::RegistrationSocketName(options_.resource,
                                                       static_cast<std::uint32_t>(random_() >> 32))
                   : instances::FixedSocketName(options_.resource);
  } while (!endpoints_.try_emplace(current_).second);
}

void Registration::ConnectLater(const Error& error, bool known) {
  OnFailure(error, known);
  TryLater(connect_delay_);
  connect_delay_ = std::min<Duration>(connect_delay_ * 2, kLongestDelay);
}

void Registration::TryLater(Duration delay) {
  phase_ = Phase::kConnecting;
  attempt_at_ = clock_.Now() + delay;
}

// 0 for the first, then from 50 ms to 5 s. A random fifth more or less, so that the resources of a
// node do not all register at the same moment.
Duration Registration::Delay(int failures) {
  if (failures == 0) return Duration::zero();
  const Duration base =
      std::min<Duration>(kFirstDelay * (1LL << std::min(failures - 1, 10)), kLongestDelay);
  const auto fifth = static_cast<std::int64_t>(base.count() / 5);
  return base + Duration(std::uniform_int_distribution<std::int64_t>(-fifth, fifth)(random_));
}

void Registration::OnRegistered(const std::string& name, const Status& result) {
  const auto at = endpoints_.find(name);
  if (at == endpoints_.end()) return;
  Endpoint& endpoint = at->second;
  endpoint.registering = false;
  if (name != current_ || phase_ != Phase::kRegistering) return ReleaseIfIdle(name);

  // A slow kubelet may have registered us after the deadline. Then there is a stream.
  if (result.ok() || endpoint.primary_alive()) return BecomeRegistered();
  const bool expected = std::exchange(peer_ended_, false);
  OnFailure(result.error(), expected);
  DropCurrent();
  if (expected) return Attempt();
  ++failures_;
  TryLater(Delay(failures_));
}

void Registration::BecomeRegistered() {
  phase_ = Phase::kRegistered;
  ++registrations_;
  registered_at_ = clock_.Now();
  since_ = clock_.Wall();
  last_error_.clear();
  resend_at_ = clock_.Now() + kResendAfter;
  log::Info("registered", {{"resource", options_.resource}, {"endpoint", current_}});
  const Endpoint& endpoint = endpoints_.at(current_);
  if (!endpoint.primary) {
    stream_by_ = clock_.Now() + stream_within_;
    stream_within_ = std::min<Duration>(stream_within_ * 2, kLongestStreamWithin);
  } else if (!endpoint.primary_alive()) {
    return Lose("the kubelet's stream ended while registering");
  }
  if (newer_ended_) return RegisterAgain();
  if (options_changed_) OnOptionsChanged();
}

void Registration::OnOptionsChanged() {
  options_changed_ = true;
  if (phase_ != Phase::kRegistered) return;
  log::Info("registering again: the options have changed", {{"resource", options_.resource}});
  DropCurrent();
  Attempt();
}

void Registration::OnStreamOpened(const std::string& name, std::uint64_t stream) {
  const auto at = endpoints_.find(name);
  if (at == endpoints_.end()) return;
  Endpoint& endpoint = at->second;
  endpoint.streams.insert(stream);
  if (!endpoint.used || endpoint.primary) return;
  endpoint.primary = stream;
  if (name != current_) return;
  stream_by_.reset();
  stream_within_ = kStreamWithin;
}

void Registration::OnStreamEnded(const std::string& name, std::uint64_t stream) {
  const auto at = endpoints_.find(name);
  if (at == endpoints_.end()) return;
  Endpoint& endpoint = at->second;
  endpoint.streams.erase(stream);
  if (name == current_ && phase_ == Phase::kRegistered && endpoint.primary == stream) {
    return Lose("the kubelet's stream ended");
  }
  ReleaseIfIdle(name);
}

void Registration::Lose(const std::string& why) {
  ++losses_;
  log::Warning("registration lost", {{"resource", options_.resource}, {"why", why}});
  if (clock_.Now() - *registered_at_ >= kStable) failures_ = 0;
  DropCurrent();
  if (std::exchange(peer_ended_, false)) return Attempt();
  const Duration delay = Delay(failures_++);
  if (delay == Duration::zero()) return Attempt();
  TryLater(delay);
}

// The next Register uses another path.
void Registration::DropCurrent() {
  const std::string old = std::exchange(current_, {});
  registered_at_.reset();
  since_.reset();
  resend_at_.reset();
  stream_by_.reset();
  ReleaseIfIdle(old);
}

void Registration::ReleaseIfIdle(const std::string& name) {
  const auto at = endpoints_.find(name);
  if (at == endpoints_.end() || name == current_) return;
  if (at->second.registering || !at->second.streams.empty()) return;
  host_.RemoveSocket(name);
  endpoints_.erase(at);
}

void Registration::OnKubeletSocket(const os::FileIdentity& identity) {
  const bool is_new = identity != seen_;
  seen_ = identity;
  switch (phase_) {
    case Phase::kConnecting:
      if (!is_new) return;
      break;
    case Phase::kRegistering:
    case Phase::kRegistered:
      if (identity == kubelet_) return;
      // A new kubelet. We may not have heard yet that the old one's stream has ended.
      if (phase_ == Phase::kRegistering) host_.CancelRegister(current_);
      DropCurrent();
      break;
    default:
      return;
  }
  failures_ = 0;
  connect_delay_ = kFirstConnectDelay;
  Attempt();
}

void Registration::OnSocketVanished(const std::string& name) {
  if (endpoints_.contains(name)) CheckSockets();
}

void Registration::CheckSockets() {
  repair_at_.reset();
  for (const auto& [name, endpoint] : endpoints_) {
    const Status made = host_.EnsureSocket(name);
    if (made.ok()) continue;
    OnFailure(made.error(), IsDirectoryMissing(made.error()));
    repair_at_ = clock_.Now() + repair_delay_;
  }
  if (phase_ == Phase::kServing && !repair_at_) last_error_.clear();
  repair_delay_ =
      repair_at_ ? std::min<Duration>(repair_delay_ * 2, kLongestDelay) : kFirstConnectDelay;
}

void Registration::OnPeerEnded(WallTime made) {
  if (phase_ != Phase::kRegistering && phase_ != Phase::kRegistered) return;
  if (made + kSameTime < sent_at_) return host_.Resend();
  if (phase_ == Phase::kRegistering) {
    newer_ended_ = true;
  } else {
    RegisterAgain();
  }
}

void Registration::RegisterAgain() {
  log::Info("registering again: a newer instance has ended", {{"resource", options_.resource}});
  stream_within_ = kStreamAfterPeer;
  peer_ended_ = true;
  DropCurrent();
  Attempt();
}

std::optional<MonoTime> Registration::next() const {
  std::optional<MonoTime> first;
  for (const auto& time : {attempt_at_, repair_at_, resend_at_, stream_by_}) {
    if (time && (!first || *time < *first)) first = time;
  }
  return first;
}

void Registration::OnTime() {
  const MonoTime now = clock_.Now();
  const auto due = [now](std::optional<MonoTime>& time) {
    if (!time || *time > now) return false;
    time.reset();
    return true;
  };
  if (due(repair_at_)) CheckSockets();
  if (due(resend_at_)) host_.Resend();
  if (due(stream_by_)) Lose("the kubelet opened no stream");
  if (due(attempt_at_)) Attempt();
}

void Registration::Cease() {
  if (phase_ == Phase::kRegistering) host_.CancelRegister(current_);
  phase_ = Phase::kCeased;
  attempt_at_.reset();
  resend_at_.reset();
  stream_by_.reset();
}

void Registration::Stop() {
  Cease();
  repair_at_.reset();
  current_.clear();
  for (const auto& [name, endpoint] : std::exchange(endpoints_, {})) host_.RemoveSocket(name);
}

bool Registration::IsKubelets(std::uint64_t stream) const {
  return std::ranges::any_of(
      endpoints_, [stream](const auto& entry) { return entry.second.primary == stream; });
}

Registration::State Registration::state() const {
  State state{.wanted = options_.with_kubelet,
              .endpoint = current_,
              .since = since_,
              .last_error = last_error_,
              .registrations = registrations_,
              .losses = losses_};
  const auto at = endpoints_.find(current_);
  state.registered =
      phase_ == Phase::kRegistered && at != endpoints_.end() && at->second.primary_alive();
  return state;
}

// Warns once about the same error, and not at all if it is `known`.
void Registration::OnFailure(const Error& error, bool known) {
  const bool warn = !known && error.message() != last_error_;
  last_error_ = error.message();
  log::Write(warn ? log::Level::kWarning : log::Level::kDebug, "cannot register yet",
             {{"resource", options_.resource}, {"error", last_error_}});
}

}  // namespace ndp::deviceplugin
