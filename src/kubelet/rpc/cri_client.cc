#include "rpc/cri_client.h"

#include <grpcpp/channel.h>
#include <grpcpp/client_context.h>

#include <chrono>
#include <utility>

#include "cri.grpc.pb.h"
#include "os/unix_socket.h"
#include "rpc/kubelet_client.h"

namespace ndp::rpc {
namespace {

constexpr std::chrono::seconds kCriDeadline(5);
constexpr int kMaxCriBytes = 1 << 20;

Status CheckCri(const grpc::Status& status) {
  if (status.ok()) return {};
  return status.error_code() == grpc::StatusCode::UNIMPLEMENTED
             ? Error(Code::kUnsupported, "it serves no CRI")
             : Error(Code::kUnavailable, "it does not answer");
}

}  // namespace

Result<cdi::CriAnswer> AskCri(const std::filesystem::path& socket) {
  auto connection = os::ConnectUnix(socket);
  if (!connection.ok()) {
    // A runtime that was removed can leave its socket.
    const bool is_dead = connection.error().code() == Code::kUnavailable;
    return is_dead ? Error(Code::kUnsupported, "nothing listens") : connection.error();
  }
  const auto stub =
      runtime::v1::RuntimeService::NewStub(KubeletChannel(*std::move(connection), kMaxCriBytes));
  grpc::ClientContext of_version, of_status;
  of_version.set_deadline(std::chrono::system_clock::now() + kCriDeadline);
  of_status.set_deadline(of_version.deadline());

  runtime::v1::VersionResponse version;
  NDP_TRY(CheckCri(stub->Version(&of_version, {}, &version)));
  cdi::CriAnswer answer{.name = version.runtime_name(), .version = version.runtime_version()};
  if (answer.name != "containerd") return answer;

  runtime::v1::StatusRequest request;
  request.set_verbose(true);
  runtime::v1::StatusResponse status;
  NDP_TRY(CheckCri(stub->Status(&of_status, request, &status)));
  for (const auto& entry : status.info()) {
    if (entry.key() == "config") answer.config = entry.value();
  }
  return answer;
}

}  // namespace ndp::rpc
