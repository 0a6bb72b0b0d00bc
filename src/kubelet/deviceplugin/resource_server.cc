#include "deviceplugin/resource_server.h"

#include <algorithm>
#include <random>
#include <system_error>
#include <utility>

#include "base/log.h"
#include "instances/socket_name.h"
#include "os/host_fs.h"

namespace ndp::deviceplugin {
namespace {

// Lists that may not have been sent yet. Streams skip lists if a newer one comes, so a few are
// enough.
constexpr std::size_t kVersionsKept = 8;
// Events are read in each round of the loop, and a round removes only a few sockets.
constexpr std::size_t kRemovedKept = 16;
// NVIDIA's plugin removes its socket and then binds the name again, which fails if we are faster.
constexpr Duration kRebindTime = std::chrono::seconds(1);

std::vector<std::string> FileNames(const std::filesystem::path& directory) {
  return os::HostFs(directory).List("/").value_or({});
}

std::uint64_t Seed() {
  std::random_device random;
  return std::uint64_t{random()} << 32 | random();
}

}  // namespace

ResourceServer::ResourceServer(std::shared_ptr<const ResourceView> view, Options options, Deps deps)
    : options_(std::move(options)),
      deps_(deps),
      metrics_(deps.metrics, {{"resource", view->name()}}),
      view_(std::move(view)),
      registration_(*this, deps.clock,
                    {.resource = view_->name(),
                     .with_kubelet = !options_.kubelet_socket.empty(),
                     .seed = Seed()}),
      peers_(deps.loop, options_.socket_dir, options_.peer_probe,
             [this](WallTime made) {
               registration_.OnPeerEnded(made);
               Settle();
             }),
      self_(std::make_shared<ResourceServer*>(this)),
      server_(std::make_unique<PluginServer>(
          view_, deps.clock, metrics_,
          [post = deps.loop.poster(),
           weak = std::weak_ptr<ResourceServer*>(self_)](ServerEvent event) {
            post.Post([weak, event = std::move(event)] {
              if (const auto self = weak.lock()) (*self)->OnServerEvent(event);
            });
          })) {
  offered_.emplace(1, view_);
  FindPeers();
  registration_.Start();
  peers_.Probe();
  Settle();
}

ResourceServer::~ResourceServer() {
  self_.reset();
  registration_.Stop();
  server_.reset();
}

void ResourceServer::Update(std::shared_ptr<const ResourceView> view) {
  const bool new_options = view->resource().pre_start != view_->resource().pre_start;
  view_ = std::move(view);
  offered_.insert_or_assign(server_->Show(view_), view_);
  while (offered_.size() > kVersionsKept) offered_.erase(offered_.begin());
  if (!new_options) return;
  registration_.OnOptionsChanged();
  Settle();
}

void ResourceServer::Resend() {
  offered_.insert_or_assign(server_->Resend(), view_);
  while (offered_.size() > kVersionsKept) offered_.erase(offered_.begin());
}

bool ResourceServer::RepeatList() {
  if (retiring() || streams_.empty() || peers_.AnyNewerThan(state().endpoint)) return false;
  Resend();
  return true;
}

void ResourceServer::Retire(std::function<void()> done) {
  retired_ = std::move(done);
  registration_.Cease();
  server_->Retire();
  retire_timer_ = deps_.loop.After(kRetireWithin, [this] { FinishRetiring(); });
}

void ResourceServer::FinishRetiring() {
  if (!retiring()) return;
  log::Info("resource retired", {{"resource", resource()}});
  retire_timer_.Cancel();
  registration_.Stop();
  const auto done = std::exchange(retired_, nullptr);
  done();  // `this` may be gone
}

void ResourceServer::OnServerEvent(const ServerEvent& event) {
  bool changed = false;
  if (const auto* opened = std::get_if<StreamOpened>(&event)) {
    streams_.insert(opened->stream);
    registration_.OnStreamOpened(opened->endpoint, opened->stream);
  } else if (const auto* ended = std::get_if<StreamEnded>(&event)) {
    streams_.erase(ended->stream);
    // A new kubelet has got no list yet.
    if (registration_.IsKubelets(ended->stream)) unhealthy_.Forget();
    registration_.OnStreamEnded(ended->endpoint, ended->stream);
  } else if (const auto* sent = std::get_if<ListSent>(&event)) {
    const auto at = offered_.find(sent->version);
    if (at != offered_.end() && registration_.IsKubelets(sent->stream)) {
      unhealthy_.OnSent(*at->second, deps_.clock.Now());
      changed = true;
    }
  } else if (const auto* registered = std::get_if<Registered>(&event)) {
    const auto deadline = deadlines_.extract(registered->endpoint);
    const bool expired = !deadline.empty() && !deadline.mapped();  // its timer has fired
    registration_.OnRegistered(
        registered->endpoint,
        expired && !registered->result.ok()
            ? Error(Code::kDeadlineExceeded, "register: the kubelet has not answered")
            : registered->result);
  } else if (const auto* device = std::get_if<UnhealthyAllocated>(&event)) {
    unhealthy_.OnAllocated(device->uuid, deps_.clock.Now());
    return log::Warning("allocated a device that is listed Unhealthy",
                        {{"resource", resource()}, {"device", device->uuid}});
  } else if (std::holds_alternative<Retired>(event)) {
    return FinishRetiring();
  }
  Settle(changed);
}

void ResourceServer::OnDirectoryEvent(os::DirectoryChange change, std::string_view name) {
  if (change == os::DirectoryChange::kLookAgain) return Poll();
  if (change == os::DirectoryChange::kWritten) return;
  const bool appeared =
      change == os::DirectoryChange::kCreated || change == os::DirectoryChange::kMovedIn;
  const std::string file(name);
  if (file == options_.kubelet_socket.filename()) {
    if (appeared) CheckKubeletSocket();
  } else if (registration_.owns(file)) {
    if (!appeared) registration_.OnSocketVanished(file);
  } else if (instances::ServesResource(file, resource()) &&
             std::ranges::find(removed_, file) == removed_.end()) {
    if (!appeared) {
      peers_.Vanished(file);
    } else if (!peers_.Appeared(file)) {
      // It came and went since the last look, and may have registered.
      registration_.OnPeerEnded(deps_.clock.Wall());
    }
  } else {
    return;
  }
  Settle();
}

void ResourceServer::Poll() {
  registration_.CheckSockets();
  CheckKubeletSocket();
  FindPeers();
  peers_.Probe();
  Settle();
}

void ResourceServer::CheckKubeletSocket() {
  if (options_.kubelet_socket.empty()) return;
  const auto identity = os::Identify(options_.kubelet_socket);
  if (identity.ok()) registration_.OnKubeletSocket(*identity);
}

void ResourceServer::FindPeers() {
  for (const std::string& name : FileNames(options_.socket_dir)) {
    if (instances::ServesResource(name, resource()) && !registration_.owns(name) &&
        !peers_.Knows(name)) {
      peers_.Appeared(name);
    }
  }
}

void ResourceServer::Ping(std::function<void()> pong) {
  server_->Ping([loop = deps_.loop.poster(), pong = std::move(pong)] { loop.Post(pong); });
}

void ResourceServer::Settle(bool changed) {
  timer_.Cancel();
  if (const auto next = registration_.next()) {
    const Duration delay = std::max(Duration::zero(), *next - deps_.clock.Now());
    timer_ = deps_.loop.After(delay, [this] {
      registration_.OnTime();
      Settle();
    });
  }

  const auto state = registration_.state();
  if (state != last_state_) {
    changed = true;
    metrics_.registrations.Increment(state.registrations - last_state_.registrations);
    metrics_.registrations_lost.Increment(state.losses - last_state_.losses);
    last_state_ = state;
  }
  if (changed) options_.on_change();
}

Status ResourceServer::CheckFixedNameIsFree(const std::string& endpoint) {
  const std::filesystem::path path = options_.socket_dir / endpoint;
  if (!os::HostFs(options_.socket_dir).IsDirectory("/")) return {};  // it has its own error
  if (os::SomebodyListens(os::ConnectUnix(path))) {
    fixed_name_free_at_.reset();
    return Error(Code::kUnavailable,
                 "another device plugin listens on " + path.string() +
                     "; to watch the GPUs beside it, use `ndp observe` (docs/observe.md)");
  }
  const MonoTime now = deps_.clock.Now();
  if (!fixed_name_free_at_) fixed_name_free_at_ = now + kRebindTime;
  if (now < *fixed_name_free_at_) {
    return Error(Code::kUnavailable, "waiting in case another plugin recreates " + path.string());
  }
  fixed_name_free_at_.reset();
  return {};
}

Status ResourceServer::EnsureSocket(const std::string& endpoint) {
  const auto at = listeners_.find(endpoint);
  if (options_.kubelet_socket.empty() && (at == listeners_.end() || !at->second->Intact())) {
    NDP_TRY(CheckFixedNameIsFree(endpoint));
  }
  if (at != listeners_.end()) return at->second->Restore();
  NDP_TRY(auto listener,
          os::UnixListener::Open(deps_.loop, {.path = options_.socket_dir / endpoint},
                                 [this, endpoint](os::UniqueFd connection) {
                                   server_->Adopt(std::move(connection), endpoint);
                                 }));
  listeners_.emplace(endpoint, std::move(listener));
  return {};
}

void ResourceServer::RemoveSocket(const std::string& endpoint) {
  listeners_.erase(endpoint);
  removed_.push_back(endpoint);
  if (removed_.size() > kRemovedKept) removed_.erase(removed_.begin());
}

Result<os::FileIdentity> ResourceServer::Connect() {
  NDP_TRY(os::IdentifiedConnection kubelet, os::ConnectUnixIdentified(options_.kubelet_socket));
  kubelet_ = std::move(kubelet.fd);
  return kubelet.file;
}

void ResourceServer::Register(const std::string& endpoint) {
  has_sent_register_ = true;
  server_->Register(std::move(kubelet_), endpoint);
  deadlines_[endpoint] = deps_.loop.After(options_.register_within, [this, endpoint] {
    deadlines_[endpoint].Cancel();
    server_->CancelRegister(endpoint);
  });
}

void ResourceServer::CancelRegister(const std::string& endpoint) {
  server_->CancelRegister(endpoint);
}

std::size_t RemoveDeadSockets(const std::filesystem::path& socket_dir) {
  std::size_t removed = 0;
  for (const std::string& name : FileNames(socket_dir)) {
    if (!instances::IsRegistrationSocket(name)) continue;
    const std::filesystem::path path = socket_dir / name;
    const auto connection = os::ConnectUnix(path);
    if (connection.ok() || connection.error().code() != Code::kUnavailable) continue;
    std::error_code error;
    if (!std::filesystem::remove(path, error)) continue;
    ++removed;
    log::Info("removed the socket of a killed instance", {{"socket", path.string()}});
  }
  return removed;
}

}  // namespace ndp::deviceplugin
