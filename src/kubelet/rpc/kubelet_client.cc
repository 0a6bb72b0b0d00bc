#include "rpc/kubelet_client.h"

#include <grpcpp/client_context.h>
#include <grpcpp/create_channel_posix.h>
#include <grpcpp/support/channel_arguments.h>

#include <map>
#include <thread>

#include "os/memory.h"
#include "os/unix_socket.h"
#include "pod_resources.grpc.pb.h"

namespace ndp::rpc {
namespace {

constexpr std::chrono::seconds kPodResourcesDeadline(10);
// The kubelet's own limit for this API (16 MiB); a node with many pods exceeds gRPC's 4 MiB.
constexpr int kMaxBytes = 16 << 20;

using Stub = v1::PodResourcesLister::Stub;

Result<v1::ListPodResourcesResponse> List(Stub& stub) {
  grpc::ClientContext context;
  context.set_deadline(std::chrono::system_clock::now() + kPodResourcesDeadline);
  v1::ListPodResourcesResponse reply;
  const grpc::Status status = stub.List(&context, {}, &reply);
  if (status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED) {
    return Error(Code::kDeadlineExceeded, "the kubelet has not answered");
  }
  if (!status.ok()) return Error(Code::kInternal, status.error_message());
  return reply;
}

bool ServesGet(Stub& stub, const v1::PodResources& pod) {
  grpc::ClientContext context;
  context.set_deadline(std::chrono::system_clock::now() + kPodResourcesDeadline);
  v1::GetPodResourcesRequest request;
  request.set_pod_name(pod.name());
  request.set_pod_namespace(pod.namespace_());
  v1::GetPodResourcesResponse reply;
  return stub.Get(&context, request, &reply).ok();
}

resources::PodDevices DevicesIn(const v1::ListPodResourcesResponse& reply) {
  resources::PodDevices held;
  for (const v1::PodResources& pod : reply.pod_resources()) {
    const std::string name = pod.namespace_() + "/" + pod.name();
    for (const v1::ContainerResources& container : pod.containers()) {
      for (const v1::ContainerDevices& devices : container.devices()) {
        for (const std::string& id : devices.device_ids()) {
          held.Add(devices.resource_name(), id, name);
          held.AddContainer(id, container.name());
        }
      }
    }
  }
  return held;
}

std::vector<PodClaims> ClaimsIn(const v1::ListPodResourcesResponse& reply) {
  std::vector<PodClaims> pods;
  for (const v1::PodResources& pod : reply.pod_resources()) {
    PodClaims& out = pods.emplace_back();
    out.name = pod.namespace_() + "/" + pod.name();
    for (const v1::ContainerResources& container : pod.containers()) {
      std::map<std::string, PodClaims::Use>
          uses;  // it has one entry for each request that it names
      for (const v1::DynamicResource& claim : container.dynamic_resources()) {
        PodClaims::Use& use = uses[claim.claim_name()];
        use.claim_namespace = claim.claim_namespace();
        use.claim_name = claim.claim_name();
        for (const v1::ClaimResource& resource : claim.claim_resources()) {
          for (const auto& device : resource.cdi_devices())
            use.cdi_devices.push_back(device.name());
        }
      }
      for (auto& [name, use] : uses) out.uses.push_back(std::move(use));
    }
  }
  return pods;
}

// `read` makes a T of the reply, and may ask more.
template <typename T>
void Ask(const std::filesystem::path& socket, auto read,
         std::move_only_function<void(Result<T>)> done) {
  auto kubelet = os::ConnectUnix(socket);
  if (!kubelet.ok()) return done(kubelet.error());
  // Rare and short, so each call has its own thread.
  std::thread([kubelet = *std::move(kubelet), read, done = std::move(done)]() mutable {
    {
      auto stub = v1::PodResourcesLister::NewStub(KubeletChannel(std::move(kubelet), kMaxBytes));
      const auto reply = List(*stub).Context("list pod resources");
      Result<T> answer = reply.ok() ? Result<T>(read(*reply, *stub)) : reply.error();
      stub.reset();  // the program may end as soon as it has the answer
      done(std::move(answer));
    }
    // The answer is large on a node with many pods.
    os::TrimHeap();
  }).detach();
}

}  // namespace

std::shared_ptr<grpc::Channel> KubeletChannel(os::UniqueFd kubelet, int max_bytes) {
  grpc::ChannelArguments arguments;
  arguments.SetInt(GRPC_ARG_HTTP2_BDP_PROBE, 0);
  arguments.SetMaxReceiveMessageSize(max_bytes);
  return grpc::CreateCustomInsecureChannelFromFd("kubelet", kubelet.Release(), arguments);
}

void ListPodDevices(const std::filesystem::path& socket, bool try_get,
                    std::move_only_function<void(Result<PodList>)> done) {
  const auto read = [try_get](const v1::ListPodResourcesResponse& reply, Stub& stub) {
    const auto& pods = reply.pod_resources();
    PodList list{.devices = DevicesIn(reply), .pods = static_cast<std::size_t>(pods.size())};
    if (try_get) list.serves_get = !pods.empty() && ServesGet(stub, *pods.begin());
    return list;
  };
  Ask(socket, read, std::move(done));
}

void ListPodClaims(const std::filesystem::path& socket,
                   std::move_only_function<void(Result<std::vector<PodClaims>>)> done) {
  Ask(socket, [](const auto& reply, Stub&) { return ClaimsIn(reply); }, std::move(done));
}

}  // namespace ndp::rpc
