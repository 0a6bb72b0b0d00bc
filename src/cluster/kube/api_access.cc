#include "kube/api_access.h"

#include <fmt/format.h>

#include <limits>

#include "base/text.h"
#include "os/host_fs.h"

namespace ndp::kube {

std::string ApiAccess::address() const {
  return fmt::format("{}:{}", host.contains(':') ? "[" + host + "]" : host, port);
}

Result<ApiAccess> AccessOfPod(
    const std::function<std::optional<std::string>(const std::string& variable)>& env,
    const std::filesystem::path& directory) {
  ApiAccess access{.ca_file = directory / "ca.crt", .token_file = directory / "token"};
  access.host = env("KUBERNETES_SERVICE_HOST").value_or("");
  const std::string port = env("KUBERNETES_SERVICE_PORT").value_or("");
  if (access.host.empty() || port.empty()) {
    return Error(Code::kNotFound,
                 "this is not a pod: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not "
                 "set; expected a kubeconfig file");
  }
  const auto number = ParseUnsigned(port);
  if (!number || *number == 0 || *number > std::numeric_limits<std::uint16_t>::max()) {
    return Error(Code::kInvalidArgument,
                 fmt::format("KUBERNETES_SERVICE_PORT: \"{}\" is not a valid port", port));
  }
  access.port = static_cast<std::uint16_t>(*number);
  for (const auto& file : {access.token_file, access.ca_file}) {
    NDP_TRY(
        os::HostFs()
            .Read(file.string())
            .Context("this pod has no service account token; check automountServiceAccountToken"));
  }
  access.name_space = Trim(os::HostFs().Read((directory / "namespace").string()).value_or(""));
  return access;
}

}  // namespace ndp::kube
