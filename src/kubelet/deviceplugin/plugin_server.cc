#include "deviceplugin/plugin_server.h"

#include <fmt/format.h>
#include <grpcpp/client_context.h>
#include <grpcpp/resource_quota.h>
#include <grpcpp/server.h>
#include <grpcpp/server_builder.h>
#include <grpcpp/server_posix.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include <atomic>
#include <future>
#include <map>
#include <random>
#include <set>
#include <string_view>
#include <utility>
#include <vector>

#include "device_plugin.grpc.pb.h"
#include "deviceplugin/allocate.h"
#include "deviceplugin/list_stream.h"
#include "resources/preferred.h"
#include "rpc/kubelet_client.h"
#include "rpc/queue.h"

namespace ndp::deviceplugin {

using rpc::Queue;
using rpc::Tag;

// The calls and streams of one resource. After Serve was posted to the queue, only the queue's
// thread uses it.
class Service {
 public:
  Service(std::shared_ptr<const ResourceView> view, const Clock& clock, ServerMetrics& metrics,
          std::function<void(ServerEvent)> on_event);

  // Once, before there is a queue.
  std::unique_ptr<grpc::ServerCompletionQueue> Build();
  grpc::Server& server() { return *server_; }

  void Serve(Queue& queue);
  void Adopt(os::UniqueFd connection, std::string endpoint);
  // Streams get the list if `version` is new.
  void Show(std::shared_ptr<const ResourceView> view, std::uint64_t version);
  // Sends the same list as this version.
  void Resend(std::uint64_t version);
  // Sends an empty list and ends the streams, also those that are opened later.
  void Retire(std::uint64_t version);
  void Register(os::UniqueFd kubelet, const std::string& endpoint);
  void CancelRegister(const std::string& endpoint);
  // Ends all streams without a further list, ends all connections, and takes no new call.
  void Stop();
  // Waits until every call is deleted. For the owner's thread, after the server was shut down.
  void AwaitCalls() const;

 private:
  using AsyncService = v1beta1::DevicePlugin::AsyncService;
  template <typename Request, typename Response>
  class UnaryCall;
  class ListCall;
  class RegisterCall;
  class CountedCall;

  // gRPC owns the descriptor, and does not tell us when it closes it.
  struct Connection {
    std::string endpoint;
    int fd = -1;
    ino_t inode = 0;
  };

  grpc::Status Options(const v1beta1::Empty& request, v1beta1::DevicePluginOptions& response);
  grpc::Status Preferred(const v1beta1::PreferredAllocationRequest& request,
                         v1beta1::PreferredAllocationResponse& response);
  grpc::Status Allocate(const v1beta1::AllocateRequest& request,
                        v1beta1::AllocateResponse& response);
  grpc::Status PreStart(const v1beta1::PreStartContainerRequest& request,
                        v1beta1::PreStartContainerResponse& response);

  void OfferToAll();
  std::string EndpointOf(const std::string& peer) const;

  const Clock& clock_;
  ServerMetrics& metrics_;
  const std::function<void(ServerEvent)> on_event_;

  AsyncService async_;
  std::unique_ptr<grpc::Server> server_;
  Queue* queue_ = nullptr;
  std::mt19937_64 random_;

  std::shared_ptr<const ResourceView> view_;
  v1beta1::ListAndWatchResponse list_;  // of view_, or empty while retiring
  std::uint64_t version_ = 1;
  bool retiring_ = false;
  bool stopping_ = false;
  std::set<ListCall*> streams_;
  std::map<std::string, RegisterCall*> registers_;
  // By gRPC's name of the connection, "fd:7". The numbers are used again.
  std::map<std::string, Connection> connections_;
  std::string newest_endpoint_;  // of the last connection
  std::atomic<int> calls_ = 0;
};

namespace {

std::vector<std::string_view> Views(const google::protobuf::RepeatedPtrField<std::string>& texts) {
  return {texts.begin(), texts.end()};
}

grpc::Status ToGrpc(const Error& error) {
  switch (error.code()) {
    case Code::kInvalidArgument:
      return {grpc::StatusCode::INVALID_ARGUMENT, error.message()};
    case Code::kNotFound:
      return {grpc::StatusCode::NOT_FOUND, error.message()};
    case Code::kUnavailable:
      return {grpc::StatusCode::UNAVAILABLE, error.message()};
    default:
      return {grpc::StatusCode::INTERNAL, error.message()};
  }
}

// 0 if the descriptor is closed or is not a socket.
ino_t SocketInode(int fd) {
  struct stat info{};
  return ::fstat(fd, &info) == 0 && S_ISSOCK(info.st_mode) ? info.st_ino : 0;
}

// An operation that ends with a call of a member function.
template <typename T>
class MemberTag final : public Tag {
 public:
  MemberTag(T& object, void (T::*member)(bool)) : object_(object), member_(member) {}
  void Proceed(bool ok) override { (object_.*member_)(ok); }

 private:
  T& object_;
  void (T::* const member_)(bool);
};

}  // namespace

// The base of all calls, for AwaitCalls.
class Service::CountedCall {
 public:
  explicit CountedCall(Service& service) : calls_(service.calls_) { ++calls_; }
  ~CountedCall() {
    if (--calls_ == 0) calls_.notify_one();
  }
  CountedCall(const CountedCall&) = delete;
  CountedCall& operator=(const CountedCall&) = delete;

 private:
  std::atomic<int>& calls_;
};

// One call, from its request to its answer. Makes the object for the next call, and deletes itself.
template <typename Request, typename Response>
class Service::UnaryCall final : public Tag, CountedCall {
 public:
  using Accept = void (AsyncService::*)(grpc::ServerContext*, Request*,
                                        grpc::ServerAsyncResponseWriter<Response>*,
                                        grpc::CompletionQueue*, grpc::ServerCompletionQueue*,
                                        void*);
  using Answer = grpc::Status (Service::*)(const Request&, Response&);

  UnaryCall(Service& service, Accept accept, Answer answer)
      : CountedCall(service), service_(service), accept_(accept), answer_(answer) {
    auto* queue = service.queue_->get();
    (service.async_.*accept)(&context_, &request_, &writer_, queue, queue, this);
  }

  void Proceed(bool ok) override {
    // The answer has been sent, or the server has ended before a call came.
    if (answered_ || !ok) {
      delete this;
      return;
    }
    answered_ = true;
    Response response;
    const grpc::Status status = (service_.*answer_)(request_, response);
    if (status.ok()) {
      writer_.Finish(response, status, this);
    } else {
      writer_.FinishWithError(status, this);
    }
    if (!service_.stopping_) new UnaryCall(service_, accept_, answer_);
  }

 private:
  Service& service_;
  const Accept accept_;
  const Answer answer_;
  bool answered_ = false;
  grpc::ServerContext context_;
  Request request_;
  grpc::ServerAsyncResponseWriter<Response> writer_{&context_};
};

// One stream of device lists. Deletes itself.
class Service::ListCall final : CountedCall {
 public:
  explicit ListCall(Service& service) : CountedCall(service), service_(service) {
    context_.AsyncNotifyWhenDone(&done_);
    auto* queue = service.queue_->get();
    service.async_.RequestListAndWatch(&context_, &request_, &writer_, queue, queue, &started_);
  }

  void Offer(std::uint64_t version) {
    stream_.Offer(version);
    if (service_.retiring_) stream_.EndAfterOffered();
    Advance();
  }
  void EndNow() {
    stream_.EndNow();
    Advance();
  }

 private:
  void OnStarted(bool ok) {
    if (!ok) {  // the server has ended before a call came; then gRPC does not call OnDone
      delete this;
      return;
    }
    static std::atomic<std::uint64_t> last_id = 0;
    id_ = ++last_id;
    endpoint_ = service_.EndpointOf(context_.peer());
    service_.streams_.insert(this);
    service_.metrics_.streams.Add(1);
    service_.on_event_(StreamOpened{.endpoint = endpoint_, .stream = id_});
    if (service_.stopping_) return EndNow();
    new ListCall(service_);
    Offer(service_.version_);
  }

  void Advance() {
    switch (stream_.Next()) {
      case ListStream::Step::kWrite:
        writer_.Write(service_.list_, &written_);
        break;
      case ListStream::Step::kFinish:
        writer_.Finish(grpc::Status::OK, &finished_);
        break;
      case ListStream::Step::kWait:
        break;
    }
  }

  void OnWritten(bool ok) {
    stream_.OnWritten();
    if (ok) {
      service_.metrics_.lists_sent.Increment();
      service_.on_event_(ListSent{.stream = id_, .version = stream_.version()});
    } else {
      stream_.OnBroken();
    }
    Advance();
  }

  // The client has cancelled or disconnected, or we have finished the call.
  void OnDone(bool /*ok*/) {
    over_ = true;
    stream_.OnBroken();
    service_.streams_.erase(this);
    service_.metrics_.streams.Add(-1);
    service_.on_event_(StreamEnded{.endpoint = endpoint_, .stream = id_});
    if (service_.retiring_ && service_.streams_.empty()) service_.on_event_(Retired{});
    if (given_back_) {
      delete this;
    } else {
      Advance();
    }
  }

  void OnFinished(bool /*ok*/) {
    given_back_ = true;
    if (over_) delete this;
  }

  Service& service_;
  ListStream stream_;
  std::uint64_t id_ = 0;
  std::string endpoint_;
  bool over_ = false;
  bool given_back_ = false;
  MemberTag<ListCall> started_{*this, &ListCall::OnStarted};
  MemberTag<ListCall> written_{*this, &ListCall::OnWritten};
  MemberTag<ListCall> finished_{*this, &ListCall::OnFinished};
  MemberTag<ListCall> done_{*this, &ListCall::OnDone};
  grpc::ServerContext context_;
  v1beta1::Empty request_;
  grpc::ServerAsyncWriter<v1beta1::ListAndWatchResponse> writer_{&context_};
};

// One Register at the kubelet. Reports its result, also after Cancel, and deletes itself.
class Service::RegisterCall final : public Tag {
 public:
  RegisterCall(Service& service, os::UniqueFd kubelet, std::string endpoint)
      : service_(service),
        endpoint_(std::move(endpoint)),
        stub_(v1beta1::Registration::NewStub(rpc::KubeletChannel(std::move(kubelet)))) {
    v1beta1::RegisterRequest message;
    message.set_version("v1beta1");
    message.set_endpoint(endpoint_);
    message.set_resource_name(service.view_->name());
    message.mutable_options()->set_get_preferred_allocation_available(true);
    reader_ = stub_->AsyncRegister(&context_, message, service.queue_->get());
    reader_->Finish(&reply_, &status_, this);
  }

  void Cancel() { context_.TryCancel(); }

  void Proceed(bool /*ok*/) override {
    Registered event{.endpoint = endpoint_};
    if (!status_.ok()) {
      event.result = Error(Code::kInternal, "register: " + status_.error_message());
    }
    Service& service = service_;
    delete this;
    service.registers_.erase(event.endpoint);
    service.on_event_(std::move(event));
  }

 private:
  Service& service_;
  const std::string endpoint_;
  const std::unique_ptr<v1beta1::Registration::Stub> stub_;
  grpc::ClientContext context_;
  v1beta1::Empty reply_;
  grpc::Status status_;
  std::unique_ptr<grpc::ClientAsyncResponseReader<v1beta1::Empty>> reader_;
};

Service::Service(std::shared_ptr<const ResourceView> view, const Clock& clock,
                 ServerMetrics& metrics, std::function<void(ServerEvent)> on_event)
    : clock_(clock),
      metrics_(metrics),
      on_event_(std::move(on_event)),
      random_(std::random_device()()),
      view_(std::move(view)) {
  FillList(*view_, list_);
}

std::unique_ptr<grpc::ServerCompletionQueue> Service::Build() {
  grpc::ServerBuilder builder;
  // Bandwidth probes are useless on a unix socket, and cost wake-ups and some µs a call (measured).
  builder.AddChannelArgument(GRPC_ARG_HTTP2_BDP_PROBE, 0);
  // Above this, gRPC cancels calls. The kubelet's largest message has 4 MiB.
  constexpr std::size_t kMemoryQuota = 32 << 20;
  builder.SetResourceQuota(grpc::ResourceQuota().Resize(kMemoryQuota));
  // gRPC keeps an error for each ping above this limit, outside the quota. Without the limit, it
  // stops reading from a client that does not read the answers.
  builder.AddChannelArgument(GRPC_ARG_HTTP2_MAX_PING_STRIKES, 0);
  builder.AddChannelArgument(GRPC_ARG_ENABLE_CHANNELZ, 0);
  builder.RegisterService(&async_);
  auto queue = builder.AddCompletionQueue();
  server_ = builder.BuildAndStart();
  NDP_CHECK(server_ != nullptr);  // without a port to bind, nothing can fail
  return queue;
}

void Service::Serve(Queue& queue) {
  queue_ = &queue;
  new UnaryCall<v1beta1::Empty, v1beta1::DevicePluginOptions>(
      *this, &AsyncService::RequestGetDevicePluginOptions, &Service::Options);
  new UnaryCall<v1beta1::PreferredAllocationRequest, v1beta1::PreferredAllocationResponse>(
      *this, &AsyncService::RequestGetPreferredAllocation, &Service::Preferred);
  new UnaryCall<v1beta1::AllocateRequest, v1beta1::AllocateResponse>(
      *this, &AsyncService::RequestAllocate, &Service::Allocate);
  new UnaryCall<v1beta1::PreStartContainerRequest, v1beta1::PreStartContainerResponse>(
      *this, &AsyncService::RequestPreStartContainer, &Service::PreStart);
  new ListCall(*this);
}

void Service::Adopt(os::UniqueFd connection, std::string endpoint) {
  if (stopping_) return;
  const int fd = connection.get();
  newest_endpoint_ = endpoint;
  connections_[fmt::format("fd:{}", fd)] = {std::move(endpoint), fd, SocketInode(fd)};
  grpc::AddInsecureChannelFromFd(server_.get(), connection.Release());
}

std::string Service::EndpointOf(const std::string& peer) const {
  const auto at = connections_.find(peer);
  // A newer gRPC than Debian's calls each peer "unix:". The kubelet opens its stream right after it
  // has connected.
  return at == connections_.end() ? newest_endpoint_ : at->second.endpoint;
}

void Service::Show(std::shared_ptr<const ResourceView> view, std::uint64_t version) {
  view_ = std::move(view);
  if (version == version_ || retiring_ || stopping_) return;
  version_ = version;
  list_.Clear();
  FillList(*view_, list_);
  OfferToAll();
}

void Service::Resend(std::uint64_t version) {
  if (retiring_ || stopping_) return;
  version_ = version;
  OfferToAll();
}

void Service::Retire(std::uint64_t version) {
  if (stopping_) return;
  retiring_ = true;
  version_ = version;
  list_.Clear();
  if (streams_.empty()) return on_event_(Retired{});
  OfferToAll();
}

void Service::OfferToAll() {
  for (ListCall* stream : streams_) stream->Offer(version_);
}

void Service::Stop() {
  stopping_ = true;
  for (ListCall* stream : streams_) stream->EndNow();
  for (const auto& [endpoint, call] : registers_) call->Cancel();
  // gRPC would wait for ever to finish a write to a client that does not read. Clients can still
  // read what has been sent. Only the loop opens sockets, and it waits for us now.
  for (const auto& [name, connection] : connections_) {
    if (SocketInode(connection.fd) == connection.inode) ::shutdown(connection.fd, SHUT_RDWR);
  }
}

void Service::AwaitCalls() const {
  while (const int calls = calls_.load()) calls_.wait(calls);
}

void Service::Register(os::UniqueFd kubelet, const std::string& endpoint) {
  if (stopping_) return;
  registers_[endpoint] = new RegisterCall(*this, std::move(kubelet), endpoint);
}

void Service::CancelRegister(const std::string& endpoint) {
  const auto at = registers_.find(endpoint);
  if (at != registers_.end()) at->second->Cancel();
}

grpc::Status Service::Options(const v1beta1::Empty& /*request*/,
                              v1beta1::DevicePluginOptions& response) {
  response.set_get_preferred_allocation_available(true);
  response.set_pre_start_required(view_->resource().pre_start);
  return grpc::Status::OK;
}

grpc::Status Service::Preferred(const v1beta1::PreferredAllocationRequest& request,
                                v1beta1::PreferredAllocationResponse& response) {
  for (const auto& container : request.container_requests()) {
    const auto ids = resources::Prefer(view_->pool(), view_->scores(), view_->resource().policy,
                                       {.available = Views(container.available_deviceids()),
                                        .must_include = Views(container.must_include_deviceids()),
                                        .size = container.allocation_size()})
                         .Context(view_->name());
    if (!ids.ok()) {
      metrics_.preferred_errors.Increment();
      return ToGrpc(ids.error().WithContext("preferred allocation"));
    }
    auto& answer = *response.add_container_responses();
    for (const std::string& id : *ids) answer.add_deviceids(id);
  }
  metrics_.preferred.Increment();
  return grpc::Status::OK;
}

grpc::Status Service::Allocate(const v1beta1::AllocateRequest& request,
                               v1beta1::AllocateResponse& response) {
  const MonoTime start = clock_.Now();
  for (const auto& container : request.container_requests()) {
    const auto unhealthy = deviceplugin::Allocate(*view_, Views(container.devices_ids()), random_,
                                                  *response.add_container_responses());
    if (!unhealthy.ok()) {
      metrics_.allocation_errors.Increment();
      return ToGrpc(unhealthy.error().WithContext("allocate"));
    }
    for (const std::string& uuid : *unhealthy) on_event_(UnhealthyAllocated{uuid});
  }
  metrics_.allocations.Increment();
  metrics_.allocation_seconds.Observe(std::chrono::duration<double>(clock_.Now() - start).count());
  return grpc::Status::OK;
}

grpc::Status Service::PreStart(const v1beta1::PreStartContainerRequest& request,
                               v1beta1::PreStartContainerResponse& /*response*/) {
  const auto& refused = view_->resource().refused_starts;
  for (const std::string& id : request.devices_ids()) {
    if (const auto why = refused.find(id); why != refused.end())
      return {grpc::StatusCode::FAILED_PRECONDITION, why->second};
  }
  return grpc::Status::OK;
}

ServerMetrics::ServerMetrics(metrics::Registry& registry, const metrics::Labels& labels)
    : allocations(registry.AddCounter("ndp_allocations_total", "Allocate calls answered.", labels)),
      allocation_errors(
          registry.AddCounter("ndp_allocation_errors_total", "Allocate calls refused.", labels)),
      allocation_seconds(registry.AddHistogram("ndp_allocation_seconds",
                                               "Time to work out an answer to Allocate.",
                                               metrics::LatencyBounds(), labels)),
      preferred(registry.AddCounter("ndp_preferred_allocations_total",
                                    "GetPreferredAllocation calls answered.", labels)),
      preferred_errors(registry.AddCounter("ndp_preferred_allocation_errors_total",
                                           "GetPreferredAllocation calls refused.", labels)),
      lists_sent(registry.AddCounter("ndp_lists_sent_total", "Device lists sent.", labels)),
      streams(registry.AddGauge("ndp_list_streams", "Open ListAndWatch streams.", labels)),
      registrations(
          registry.AddCounter("ndp_registrations_total", "Registrations that succeeded.", labels)),
      registrations_lost(registry.AddCounter("ndp_registrations_lost_total",
                                             "Registrations whose stream ended.", labels)) {}

PluginServer::PluginServer(std::shared_ptr<const ResourceView> view, const Clock& clock,
                           ServerMetrics& metrics, std::function<void(ServerEvent)> on_event)
    : view_(std::move(view)),
      service_(std::make_unique<Service>(view_, clock, metrics, std::move(on_event))),
      queue_(std::make_unique<Queue>(service_->Build())) {
  queue_->Post([this] { service_->Serve(*queue_); });
}

PluginServer::~PluginServer() {
  std::promise<void> stopped;
  queue_->Post([this, &stopped] {
    service_->Stop();
    stopped.set_value();
  });
  stopped.get_future().wait();
  // Shutdown cancels the calls. They still need the queue to finish.
  service_->server().Shutdown(std::chrono::system_clock::now());
  service_->AwaitCalls();
  queue_.reset();
}

void PluginServer::Adopt(os::UniqueFd connection, std::string endpoint) {
  queue_->Post(
      [this, connection = std::move(connection), endpoint = std::move(endpoint)]() mutable {
        service_->Adopt(std::move(connection), std::move(endpoint));
      });
}

void PluginServer::Register(os::UniqueFd kubelet, std::string endpoint) {
  queue_->Post([this, kubelet = std::move(kubelet), endpoint = std::move(endpoint)]() mutable {
    service_->Register(std::move(kubelet), endpoint);
  });
}

void PluginServer::CancelRegister(std::string endpoint) {
  queue_->Post([this, endpoint = std::move(endpoint)] { service_->CancelRegister(endpoint); });
}

std::uint64_t PluginServer::Show(std::shared_ptr<const ResourceView> view) {
  if (!SameList(*view_, *view)) ++version_;
  view_ = view;
  queue_->Post([this, view = std::move(view), version = version_]() mutable {
    service_->Show(std::move(view), version);
  });
  return version_;
}

std::uint64_t PluginServer::Resend() {
  ++version_;
  queue_->Post([this, version = version_] { service_->Resend(version); });
  return version_;
}

void PluginServer::Retire() {
  ++version_;
  queue_->Post([this, version = version_] { service_->Retire(version); });
}

void PluginServer::Ping(std::move_only_function<void()> pong) { queue_->Post(std::move(pong)); }

}  // namespace ndp::deviceplugin
