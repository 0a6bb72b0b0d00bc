#include "draplugin/server.h"

#include <fmt/format.h>
#include <grpcpp/generic/async_generic_service.h>
#include <grpcpp/resource_quota.h>
#include <grpcpp/server.h>
#include <grpcpp/server_builder.h>
#include <grpcpp/server_posix.h>

#include <algorithm>
#include <chrono>
#include <random>
#include <set>
#include <string_view>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "base/text.h"
#include "dra.pb.h"
#include "holders/claim_files.h"
#include "instances/socket_name.h"
#include "os/unix_socket.h"
#include "rpc/queue.h"

namespace ndp::draplugin {
namespace {

constexpr std::string_view kGetInfo = "/pluginregistration.Registration/GetInfo";
constexpr std::string_view kNotify = "/pluginregistration.Registration/NotifyRegistrationStatus";
constexpr std::string_view kPrepare =
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources";
constexpr std::string_view kUnprepare =
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources";
constexpr std::string_view kWatch = "/v1.DRAResourceHealth/NodeWatchResources";
constexpr std::string_view kAlphaWatch = "/v1alpha1.DRAResourceHealth/NodeWatchResources";

// The kubelet waits 45 s for an answer, and tries again only after a minute or more.
constexpr std::chrono::seconds kKubeletLimit(45);
constexpr std::chrono::seconds kMaxPatience(40);
// A change of health makes the kubelet try a pod again at once, as it must after a reboot. So each
// stream begins with Unknown.
constexpr Duration kUnknownTime = std::chrono::seconds(1);
// The kubelet forgets the health after 30 s.
constexpr Duration kHealthRepeat = std::chrono::seconds(20);

grpc::ByteBuffer BufferOf(const std::string& bytes) {
  const grpc::Slice slice(bytes);
  return {&slice, 1};
}

bool ParseBuffer(const grpc::ByteBuffer& buffer, google::protobuf::MessageLite& message) {
  grpc::Slice slice;
  return buffer.DumpToSingleSlice(&slice).ok() &&
         message.ParseFromArray(slice.begin(), static_cast<int>(slice.size()));
}

// The kubelet refuses a whole answer if a text is not UTF-8.
std::string ForKubelet(std::string_view message) {
  constexpr std::size_t kMaxBytes = 1024;
  std::string text = Printable(message);
  std::size_t size = std::min(text.size(), kMaxBytes);
  while (size < text.size() && (text[size] & 0xC0) == 0x80) --size;
  text.resize(size);
  return text;
}

std::string InfoBytes() {
  dra_wire::PluginInfo info;
  info.set_type("DRAPlugin");
  info.set_name(report::kDraDriver);
  for (const char* service :
       {"v1.DRAPlugin", "v1.DRAResourceHealth", "v1alpha1.DRAResourceHealth"}) {
    info.add_supported_versions(service);
  }
  return info.SerializeAsString();
}

std::string PreparedBytes(const Call::Outcomes& outcomes) {
  dra_wire::PrepareResponse response;
  for (const auto& [uid, claim] : outcomes) {
    auto& entry = *response.add_claims();
    entry.set_uid(uid);
    auto& result = *entry.mutable_result();
    if (!claim.ok()) {
      result.set_error(ForKubelet(claim.error().message()));
      continue;
    }
    for (std::size_t i = 0; const dra::ClaimDevice& device : claim->devices) {
      auto& out = *result.add_devices();
      out.add_request_names(device.request);
      out.set_pool_name(claim->pool);
      out.set_device_name(device.name);
      out.add_cdi_device_ids(holders::CdiNameOf(uid, claim->EntryOf(i++)));
      out.set_share_id(device.share_id);
    }
  }
  return response.SerializeAsString();
}

std::string UnpreparedBytes(const Call::Outcomes& outcomes) {
  dra_wire::UnprepareResponse response;
  for (const auto& [uid, outcome] : outcomes) {
    auto& entry = *response.add_claims();
    entry.set_uid(uid);
    entry.mutable_result()->set_error(outcome.ok() ? "" : ForKubelet(outcome.error().message()));
  }
  return response.SerializeAsString();
}

std::string HealthBytes(const std::vector<dra::DeviceHealth>& devices, bool known, WallTime now) {
  dra_wire::HealthResponse response;
  for (const dra::DeviceHealth& device : devices) {
    auto& out = *response.add_devices();
    out.mutable_device()->set_pool_name(device.pool);
    out.mutable_device()->set_device_name(device.device);
    out.set_last_updated_time(
        std::chrono::floor<std::chrono::seconds>(now).time_since_epoch().count());
    if (!known) continue;
    out.set_health(static_cast<int>(device.kind));
    out.set_message(ForKubelet(device.message));
  }
  return response.SerializeAsString();
}

// An operation whose end is handled on the loop.
class LoopTag final : public rpc::Tag {
 public:
  LoopTag(os::EventLoop::Poster loop, std::function<void(bool)> done)
      : loop_(std::move(loop)), done_(std::move(done)) {}
  void Proceed(bool ok) override {
    loop_.Post([done = std::move(done_), ok] { done(ok); });
    delete this;
  }

 private:
  const os::EventLoop::Poster loop_;
  std::function<void(bool)> done_;
};

}  // namespace

class Server::Service : public std::enable_shared_from_this<Service> {
 public:
  Service(os::PartContext context, std::function<void(Call)> on_call)
      : context_(std::move(context)), on_call_(std::move(on_call)) {
    // As for the device plugin, see plugin_server.cc.
    grpc::ServerBuilder builder;
    builder.AddChannelArgument(GRPC_ARG_HTTP2_BDP_PROBE, 0);
    builder.AddChannelArgument(GRPC_ARG_HTTP2_MAX_PING_STRIKES, 0);
    builder.AddChannelArgument(GRPC_ARG_ENABLE_CHANNELZ, 0);
    builder.SetResourceQuota(grpc::ResourceQuota().Resize(32 << 20));
    builder.SetMaxReceiveMessageSize(64 << 10);  // over a hundred claims of one pod
    builder.RegisterAsyncGenericService(&generic_);
    auto queue = builder.AddCompletionQueue();
    server_ = builder.BuildAndStart();
    NDP_CHECK(server_ != nullptr);  // without a port to bind, nothing can fail
    queue_ = std::make_unique<rpc::Queue>(std::move(queue));
  }
  ~Service() { server_->Shutdown(std::chrono::system_clock::now()); }
  Service(const Service&) = delete;
  Service& operator=(const Service&) = delete;

  void Accept() {
    const auto rpc = std::make_shared<Rpc>();
    generic_.RequestCall(&rpc->context, &rpc->stream, queue_->get(), queue_->get(),
                         Then([this, rpc](bool started) {
                           if (!started) return;
                           Accept();
                           ++unanswered_;
                           rpc->stream.Read(&rpc->request, Then([this, rpc](bool read) {
                             if (!read || !Dispatch(rpc)) Refuse(rpc);
                           }));
                         }));
  }

  void Listen(const std::filesystem::path& directory, bool hidden) {
    if (listener_ != nullptr && listener_->Intact() && hidden == is_hidden()) return;
    // The kubelet may still be leaving the last name.
    registration_.endpoint = instances::DraSocketName(hidden, std::random_device()());
    if (registration_.registered == true) ++registration_.losses;
    registration_.registered = false;
    auto opened = os::UnixListener::Open(
        context_.loop, {.path = directory / registration_.endpoint},
        [this](os::UniqueFd fd) { grpc::AddInsecureChannelFromFd(server_.get(), fd.Release()); });
    registration_.last_error = opened.ok() ? "" : opened.error().message();
    listener_ = opened.ok() ? *std::move(opened) : nullptr;
  }

  void Close() {
    listener_.reset();
    registration_.registered = false;
    for (const RpcPointer& rpc : std::exchange(streams_, {})) {
      rpc->timer.Cancel();
      rpc->context.TryCancel();
    }
    registration_.streams = 0;
  }

  void SetHealth(std::vector<dra::DeviceHealth> devices) {
    if (devices == health_) return;
    health_ = std::move(devices);
    for (const RpcPointer& rpc : streams_) SendHealth(rpc);
  }

  void Ping(std::function<void()> done) {
    queue_->Post([loop = context_.loop.poster(), done = std::move(done)] { loop.Post(done); });
  }

  // After a ping, because gRPC's thread may have a call that the loop has not seen yet.
  void AwaitAnswers(std::function<void()> done) {
    Ping([this, alive = weak_from_this(), done = std::move(done)] {
      if (alive.expired()) return;
      if (unanswered_ == 0) return done();
      on_answered_ = done;
    });
  }

  bool listens() const { return listener_ != nullptr; }
  bool is_hidden() const {
    return instances::KindOfDraSocket(registration_.endpoint) == instances::SocketKind::kDraHidden;
  }
  const report::RegistrationReport& registration() const { return registration_; }

 private:
  // It lives as long as an operation, a Call or streams_ has it.
  struct Rpc {
    grpc::GenericServerContext context;
    grpc::GenericServerAsyncReaderWriter stream{&context};
    grpc::ByteBuffer request;
    // For a stream of health.
    bool known = false, writing = false, outdated = false;
    os::EventLoop::Handle timer;
  };
  using RpcPointer = std::shared_ptr<Rpc>;

  rpc::Tag* Then(std::function<void(bool)> done) {
    return new LoopTag(context_.loop.poster(),
                       [alive = weak_from_this(), done = std::move(done)](bool ok) {
                         if (!alive.expired()) done(ok);
                       });
  }

  void OnAnswered() {
    if (--unanswered_ == 0 && on_answered_) std::exchange(on_answered_, nullptr)();
  }

  void Answer(const RpcPointer& rpc, const std::string& bytes) {
    rpc->stream.WriteAndFinish(BufferOf(bytes), {}, grpc::Status::OK,
                               Then([this, rpc](bool) { OnAnswered(); }));
  }

  void Refuse(const RpcPointer& rpc, grpc::StatusCode code = grpc::StatusCode::INVALID_ARGUMENT) {
    rpc->stream.Finish({code, "cannot serve " + ForKubelet(rpc->context.method())},
                       Then([this, rpc](bool) { OnAnswered(); }));
  }

  // False if the request cannot be parsed.
  bool Dispatch(const RpcPointer& rpc) {
    const std::string& method = rpc->context.method();
    if (method == kPrepare || method == kUnprepare) return PassOn(rpc, method == kPrepare);
    if (method == kNotify) return OnNotified(rpc);
    if (method == kGetInfo) {
      Answer(rpc, InfoBytes());
    } else if (method == kWatch || method == kAlphaWatch) {
      StartStream(rpc);
    } else {
      Refuse(rpc, grpc::StatusCode::UNIMPLEMENTED);
    }
    return true;
  }

  bool OnNotified(const RpcPointer& rpc) {
    dra_wire::RegistrationStatus status;
    if (!ParseBuffer(rpc->request, status)) return false;
    registration_.registered = status.plugin_registered() && listens();
    registration_.last_error = OneLine(status.error());
    if (status.plugin_registered()) {
      ++registration_.registrations;
      registration_.since = report::TimeOf(context_.clock.Wall());
      log::Info("registered as a DRA driver", {{"socket", registration_.endpoint}});
    } else {
      log::Warning("the kubelet refuses the DRA driver", {{"why", registration_.last_error}});
    }
    Answer(rpc, "");
    context_.changed();
    return true;
  }

  bool PassOn(const RpcPointer& rpc, bool prepare) {
    dra_wire::ClaimsRequest request;
    if (!ParseBuffer(rpc->request, request)) return false;
    const Duration limit = std::min<Duration>(
        rpc->context.deadline() - std::chrono::system_clock::now(), kKubeletLimit);
    Call call{.prepare = prepare,
              .patience = limit * kMaxPatience.count() / kKubeletLimit.count(),
              .answer = [this, rpc, prepare](const Call::Outcomes& outcomes) {
                Answer(rpc, prepare ? PreparedBytes(outcomes) : UnpreparedBytes(outcomes));
              }};
    for (const auto& claim : request.claims()) {
      call.claims.push_back({claim.claim_namespace(), claim.name(), claim.uid()});
    }
    on_call_(std::move(call));
    return true;
  }

  void StartStream(const RpcPointer& rpc) {
    streams_.insert(rpc);
    registration_.streams = streams_.size();
    SendHealth(rpc);
    RepeatHealthIn(kUnknownTime, rpc);
    OnAnswered();
  }

  void RepeatHealthIn(Duration delay, const RpcPointer& rpc) {
    rpc->timer = context_.loop.After(delay, [this, weak = std::weak_ptr(rpc)] {
      const RpcPointer stream = weak.lock();
      stream->known = true;
      SendHealth(stream);
      RepeatHealthIn(kHealthRepeat, stream);
    });
  }

  // A client that does not read gets only the last state when it reads again.
  void SendHealth(const RpcPointer& rpc) {
    rpc->outdated = std::exchange(rpc->writing, true);
    if (rpc->outdated) return;
    rpc->stream.Write(BufferOf(HealthBytes(health_, rpc->known, context_.clock.Wall())),
                      Then([this, rpc](bool written) {
                        rpc->writing = false;
                        if (!written) {
                          rpc->timer.Cancel();
                          streams_.erase(rpc);
                          registration_.streams = streams_.size();
                        } else if (rpc->outdated && streams_.contains(rpc)) {
                          SendHealth(rpc);
                        }
                      }));
  }

  const os::PartContext context_;
  const std::function<void(Call)> on_call_;
  grpc::AsyncGenericService generic_;
  std::unique_ptr<rpc::Queue> queue_;
  std::unique_ptr<grpc::Server> server_;
  std::unique_ptr<os::UnixListener> listener_;
  report::RegistrationReport registration_{.registered = false};
  std::vector<dra::DeviceHealth> health_;
  std::set<RpcPointer> streams_;
  int unanswered_ = 0;  // a call counts until gRPC has written its answer
  std::function<void()> on_answered_;
};

Server::Server(os::PartContext context, std::function<void(Call)> on_call)
    : service_(std::make_shared<Service>(std::move(context), std::move(on_call))) {
  service_->Accept();
}

Server::~Server() = default;

void Server::Listen(const std::filesystem::path& directory, bool hidden) {
  service_->Listen(directory, hidden);
}
void Server::Close() { service_->Close(); }
bool Server::listens() const { return service_->listens(); }
bool Server::is_hidden() const { return service_->is_hidden(); }
void Server::SetHealth(std::vector<dra::DeviceHealth> devices) {
  service_->SetHealth(std::move(devices));
}
const report::RegistrationReport& Server::registration() const { return service_->registration(); }
void Server::Ping(std::function<void()> done) { service_->Ping(std::move(done)); }
void Server::AwaitAnswers(std::function<void()> done) { service_->AwaitAnswers(std::move(done)); }

}  // namespace ndp::draplugin
