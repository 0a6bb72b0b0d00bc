#include "selftest/plugin_client.h"

#include <fmt/format.h>
#include <grpcpp/channel.h>
#include <grpcpp/client_context.h>
#include <grpcpp/generic/generic_stub.h>

#include <algorithm>
#include <set>

#include "device_plugin.pb.h"
#include "doc/fields.h"
#include "instances/socket_name.h"
#include "os/unix_socket.h"
#include "rpc/kubelet_client.h"
#include "selftest/child.h"

namespace ndp::selftest {
namespace {

struct AnswerFormat {
  static void Fields(auto& io, doc::Is<DeviceAnswer> auto& answer) {
    io("healthy", answer.healthy);
    io("error", answer.error);
    io("variables", answer.variables);
    io("mounts", answer.mounts);
    io("deviceNodes", answer.device_nodes);
  }
};

// Reads the first message of the reply. The generated stub would make the program much larger.
Status CallPlugin(grpc::GenericStub& stub, const std::string& method,
                  const google::protobuf::MessageLite& request,
                  google::protobuf::MessageLite& reply) {
  BeginStep(method);
  grpc::ClientContext context;
  grpc::CompletionQueue queue;
  const auto call = stub.PrepareCall(&context, "/v1beta1.DevicePlugin/" + method, &queue);
  const auto completed = [&] {
    void* tag = nullptr;
    bool ok = false;
    return queue.Next(&tag, &ok) && ok;
  };
  const grpc::Slice bytes(request.SerializeAsString());
  grpc::ByteBuffer received;
  call->StartCall(&queue);
  bool answered = completed();
  if (answered) {
    call->WriteLast(grpc::ByteBuffer(&bytes, 1), {}, &queue);
    completed();
    call->Read(&received, &queue);
    answered = completed();
  }
  if (answered) context.TryCancel();  // a list never ends
  grpc::Status status;
  call->Finish(&status, &queue);
  completed();
  grpc::Slice whole;
  if (answered && received.DumpToSingleSlice(&whole).ok() &&
      reply.ParseFromArray(whole.begin(), static_cast<int>(whole.size()))) {
    return {};
  }
  return Error(Code::kInternal, fmt::format("{}: {}", method, status.error_message()));
}

Result<DeviceAnswer> AllocateDevices(grpc::GenericStub& stub, const std::set<std::string>& ids) {
  v1beta1::AllocateRequest request;
  request.add_container_requests()->mutable_devices_ids()->Add(ids.begin(), ids.end());
  v1beta1::AllocateResponse reply;
  NDP_TRY(CallPlugin(stub, "Allocate", request, reply));
  DeviceAnswer answer{.healthy = true};
  for (const v1beta1::ContainerAllocateResponse& container : reply.container_responses()) {
    for (const auto& each : container.envs()) answer.variables[each.first] = each.second;
    for (const auto& each : container.mounts()) {
      answer.mounts[each.container_path()] = each.host_path();
    }
    for (const auto& each : container.devices()) {
      answer.device_nodes[each.container_path()] = each.host_path();
    }
  }
  return answer;
}

Status CheckEachSize(grpc::GenericStub& stub, const std::set<std::string>& healthy) {
  for (std::size_t size = 1; size <= healthy.size(); ++size) {
    v1beta1::PreferredAllocationRequest request;
    auto& container = *request.add_container_requests();
    container.mutable_available_deviceids()->Add(healthy.begin(), healthy.end());
    container.set_allocation_size(static_cast<int>(size));
    v1beta1::PreferredAllocationResponse reply;
    NDP_TRY(CallPlugin(stub, "GetPreferredAllocation", request, reply));
    std::set<std::string> chosen;
    for (const auto& each : reply.container_responses()) {
      for (const std::string& id : each.deviceids()) {
        if (healthy.contains(id)) chosen.insert(id);
      }
    }
    if (chosen.size() != size) {
      return Error(Code::kInternal,
                   fmt::format("it prefers {} devices for a request of {}", chosen.size(), size));
    }
    NDP_TRY(AllocateDevices(stub, chosen));
  }
  return {};
}

Status AskForResource(const std::filesystem::path& socket, DeviceAnswers& answers) {
  NDP_TRY(os::UniqueFd connection, os::ConnectUnix(socket));
  grpc::GenericStub stub(rpc::KubeletChannel(std::move(connection)));
  v1beta1::ListAndWatchResponse list;
  NDP_TRY(CallPlugin(stub, "ListAndWatch", v1beta1::Empty(), list));
  std::set<std::string> healthy;
  for (const v1beta1::Device& device : list.devices()) {
    DeviceAnswer& answer = answers[device.id()];
    if (device.health() != "Healthy") continue;
    const auto allocated = AllocateDevices(stub, {device.id()});
    answer = allocated.ok() ? *allocated
                            : DeviceAnswer{.healthy = true, .error = allocated.error().message()};
    if (allocated.ok()) healthy.insert(device.id());
  }
  return CheckEachSize(stub, healthy);
}

}  // namespace

Result<DeviceAnswers> AskForEachDevice(const std::filesystem::path& sockets,
                                       const std::vector<std::string>& resources, Duration limit) {
  const auto ask = [&] {
    DeviceAnswers answers;
    for (const std::string& resource : resources) {
      const Status asked =
          AskForResource(sockets / instances::FixedSocketName(resource), answers).Context(resource);
      if (!asked.ok()) return SendValue(asked.error().message());
    }
    SendValue(doc::Write(AnswerFormat(), answers));
  };
  NDP_TRY(const doc::Value answers, AskChild(limit, ask));
  if (!answers.is_map()) return Error(Code::kInternal, answers.Text());
  return doc::Read<DeviceAnswers>(AnswerFormat(), answers);
}

}  // namespace ndp::selftest
