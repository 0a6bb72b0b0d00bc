// Where the API server is, and how to log in.
#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"

namespace ndp::kube {

struct ApiAccess {
  std::string host;
  std::uint16_t port = 443;
  bool tls = true;                   // false: http://, such as `kubectl proxy`
  std::string path_prefix;           // before every path, without a slash at the end
  std::string server_name;           // in the certificate; empty: `host`
  std::string ca;                    // PEM; empty: the certificates of this system
  std::filesystem::path ca_file;     // instead of `ca`; read for each connection
  bool insecure = false;             // do not check the server's certificate
  std::string token;                 // may be empty
  std::filesystem::path token_file;  // instead of `token`; read for each request, as it rotates
  std::string certificate, key;      // of the client, PEM; may be empty
  std::filesystem::path certificate_file, key_file;  // if set, read again for each connection
  bool login_command = false;  // a command gives the credentials, and can give new ones
  std::string name_space;      // of the kubeconfig's context or the pod; may be empty

  std::string address() const;  // "10.96.0.1:443", "[fd00::1]:443"
};

// Sets host, port, tls and path_prefix from an address such as https://10.0.0.1:6443.
Status ParseServer(const std::string& url, ApiAccess& access);

// The pod's service account: KUBERNETES_SERVICE_HOST and _PORT, and the files that the kubelet
// mounts.
Result<ApiAccess> AccessOfPod(
    const std::function<std::optional<std::string>(const std::string& variable)>& env,
    const std::filesystem::path& directory = "/var/run/secrets/kubernetes.io/serviceaccount");

struct KubeconfigChoice {
  // As with kubectl, the first file that has a name or a value counts, and a missing file does not
  // matter if there is another one.
  std::vector<std::filesystem::path> files;
  std::string context = {};  // empty: the current one
  // Whether to log in by the command that the file names. What it prints expires after some time,
  // so this is not for programs that run for long.
  bool run_exec = false;
};
Result<ApiAccess> AccessOfKubeconfig(const KubeconfigChoice& choice);

}  // namespace ndp::kube
