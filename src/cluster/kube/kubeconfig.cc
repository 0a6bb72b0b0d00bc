#include "kube/api_access.h"

#include <event2/http.h>
#include <fmt/format.h>

#include <algorithm>

#include "base/path.h"
#include "base/text.h"
#include "doc/yaml.h"
#include "kube/exec_credential.h"
#include "kube/object.h"
#include "os/host_fs.h"

namespace ndp::kube {
namespace {

// As for kubectl, an empty text is the same as no value.
bool HasValue(const doc::Value& map, std::string_view key) {
  return !map.At(key).is_scalar() || !map.TextAt(key).empty();
}

// A part of a kubeconfig. Its paths are relative to the directory of its file.
struct Part {
  doc::Value value;
  std::filesystem::path directory;
};

// kind: "context", "cluster" or "user". A kubeconfig has a list of each: `contexts` has maps with
// `name` and `context`.
Result<Part> FindNamed(const std::vector<Part>& configs, const std::string& kind,
                       const std::string& name) {
  for (const Part& config : configs) {
    const doc::Value& item = ItemWith(config.value.At(kind + "s"), "name", name);
    if (HasValue(item, kind)) return Part{.value = item.At(kind), .directory = config.directory};
  }
  return Error(Code::kInvalidArgument,
               fmt::format("{}s: no {} has the name \"{}\"", kind, kind, name));
}

Result<void> RefuseKeys(const doc::Value& map, std::initializer_list<std::string_view> keys,
                        std::string_view advice) {
  for (const std::string_view key : keys) {
    if (HasValue(map, key)) {
      return Error(Code::kUnsupported, fmt::format("{} is not supported; {}", key, advice));
    }
  }
  return {};
}

// What `<key>-data` has, or else the file that `key` names. Empty if there is neither.
Result<std::string> ReadPem(const doc::Value& map, const std::string& key,
                            const std::filesystem::path& directory) {
  std::string pem;
  if (const std::string data = map.TextAt(key + "-data"); !data.empty()) {
    pem = FromBase64(data).value_or("");
    if (!pem.contains("-----BEGIN ")) {
      return Error(Code::kInvalidArgument, key + "-data: expected PEM in base64");
    }
  } else if (const std::string file = map.TextAt(key); !file.empty()) {
    NDP_TRY(pem, os::HostFs().Read((directory / file).string()).Context(key));
    if (!pem.contains("-----BEGIN ")) {
      return Error(Code::kInvalidArgument, fmt::format("{}: expected PEM in {}", key, file));
    }
  }
  return pem;
}

// The file that ReadPem reads, if any.
std::filesystem::path PemFile(const Part& part, const std::string& key) {
  if (HasValue(part.value, key + "-data") || !HasValue(part.value, key)) return {};
  return part.directory / part.value.TextAt(key);
}

// For a login command, which gets the CA as data even if the kubeconfig names a file.
Result<doc::Value> WithCaData(Part cluster) {
  NDP_TRY(const std::string pem,
          ReadPem(cluster.value, "certificate-authority", cluster.directory));
  if (!pem.empty()) cluster.value.Set("certificate-authority-data", ToBase64(pem));
  return std::move(cluster.value);
}

Status ReadUser(const Part& user, const Part& cluster, bool run_exec, ApiAccess& access) {
  const auto& [value, directory] = user;
  NDP_TRY(RefuseKeys(value, {"auth-provider", "username", "as"},
                     "use a token or a client certificate"));
  access.token = value.TextAt("token");
  if (HasValue(value, "tokenFile")) access.token_file = directory / value.TextAt("tokenFile");
  NDP_TRY(access.certificate, ReadPem(value, "client-certificate", directory));
  NDP_TRY(access.key, ReadPem(value, "client-key", directory));
  access.certificate_file = PemFile(user, "client-certificate");
  access.key_file = PemFile(user, "client-key");
  access.login_command = HasValue(value, "exec") && access.token.empty() &&
                         access.token_file.empty() && access.certificate.empty();
  if (access.login_command) {
    if (!run_exec) NDP_TRY(RefuseKeys(value, {"exec"}, "use a token or a client certificate"));
    NDP_TRY(const doc::Value about, WithCaData(cluster));
    NDP_TRY(const doc::Value login, RunExecCredential(value.At("exec"), about, directory));
    access.token = login.TextAt("token");
    access.certificate = login.TextAt("clientCertificateData");
    access.key = login.TextAt("clientKeyData");
  }
  if (access.certificate.empty() != access.key.empty()) {
    return Error(Code::kInvalidArgument, "client-certificate and client-key need each other");
  }
  return {};
}

Result<ApiAccess> ReadContext(const std::vector<Part>& configs, const KubeconfigChoice& choice) {
  std::string name = choice.context;
  for (const Part& config : configs) {
    if (name.empty()) name = config.value.TextAt("current-context");
  }
  if (name.empty()) {
    return Error(Code::kInvalidArgument,
                 "current-context is missing; set it with `kubectl config use-context`");
  }
  NDP_TRY(const Part context, FindNamed(configs, "context", name));
  NDP_TRY(const Part cluster, FindNamed(configs, "cluster", context.value.TextAt("cluster")));
  const auto& [value, directory] = cluster;
  NDP_TRY(RefuseKeys(value, {"proxy-url"}, "the API server must be reachable without a proxy"));

  ApiAccess access;
  NDP_TRY(ParseServer(value.TextAt("server"), access));
  access.server_name = value.TextAt("tls-server-name");
  access.insecure = value.TextAt("insecure-skip-tls-verify") == "true";
  access.name_space = context.value.TextAt("namespace");
  NDP_TRY(access.ca, ReadPem(value, "certificate-authority", directory));
  access.ca_file = PemFile(cluster, "certificate-authority");
  if (!access.ca_file.empty()) access.ca.clear();
  // As in client-go, credentials are never sent without TLS.
  if (access.tls && HasValue(context.value, "user")) {
    NDP_TRY(const Part user, FindNamed(configs, "user", context.value.TextAt("user")));
    NDP_TRY(ReadUser(user, cluster, choice.run_exec, access));
  }
  return access;
}

}  // namespace

Status ParseServer(const std::string& url, ApiAccess& access) {
  const std::unique_ptr<evhttp_uri, decltype(&evhttp_uri_free)> uri(evhttp_uri_parse(url.c_str()),
                                                                    &evhttp_uri_free);
  const auto text = [](const char* part) { return std::string(part != nullptr ? part : ""); };
  const std::string scheme = uri ? text(evhttp_uri_get_scheme(uri.get())) : "";
  access.host = uri ? text(evhttp_uri_get_host(uri.get())) : "";
  if ((scheme != "https" && scheme != "http") || access.host.empty()) {
    return Error(Code::kInvalidArgument,
                 fmt::format("server: \"{}\" is not a valid address; expected e.g. "
                             "https://10.0.0.1:6443",
                             url));
  }
  if (access.host.starts_with('[')) access.host = access.host.substr(1, access.host.size() - 2);
  access.tls = scheme == "https";
  const int port = evhttp_uri_get_port(uri.get());
  access.port = static_cast<std::uint16_t>(port > 0 ? port : access.tls ? 443 : 80);
  access.path_prefix = text(evhttp_uri_get_path(uri.get()));
  while (access.path_prefix.ends_with('/')) access.path_prefix.pop_back();
  return {};
}

Result<ApiAccess> AccessOfKubeconfig(const KubeconfigChoice& choice) {
  std::vector<Part> configs;
  std::string names;
  std::optional<Error> missing;
  for (const std::filesystem::path& file : choice.files) {
    const std::filesystem::path path = AbsoluteFrom(file.string());
    const auto text = os::HostFs().Read(path.string());
    if (!text.ok()) {
      missing = text.error().WithContext("kubeconfig");
      if (text.error().code() != Code::kNotFound) return *missing;
      continue;
    }
    NDP_TRY(doc::Value config, doc::ParseYaml(*text).Context(path.string()));
    configs.push_back({.value = std::move(config), .directory = path.parent_path()});
    names += (names.empty() ? "" : ", ") + path.string();
  }
  if (configs.empty()) {
    return missing.value_or(Error(Code::kInvalidArgument, "no kubeconfig file is given"));
  }
  return ReadContext(configs, choice).Context(names);
}

}  // namespace ndp::kube
