#include "kube/exec_credential.h"

#include <fmt/format.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <string>
#include <vector>

#include "doc/json.h"
#include "kube/object.h"
#include "os/event_loop.h"
#include "os/process.h"
#include "os/unique_fd.h"

namespace ndp::kube {
namespace {

constexpr std::size_t kLongestOutput = std::size_t{1} << 20;

// What the command can read about the cluster.
doc::Value ExecInfo(const doc::Value& exec, const doc::Value& cluster, bool interactive) {
  doc::Value spec = doc::MapOf({{"interactive", interactive}});
  if (exec.At("provideClusterInfo").AsBool() == true) {
    doc::Value& about = spec.Set("cluster", doc::Value::Map());
    for (const char* key : {"server", "tls-server-name", "insecure-skip-tls-verify",
                            "certificate-authority-data", "proxy-url"}) {
      if (const doc::Value* value = cluster.Find(key)) about.Set(key, *value);
    }
    const auto& ours =
        ItemWith(cluster.At("extensions"), "name", "client.authentication.k8s.io/exec");
    if (!ours.is_null()) about.Set("config", ours.At("extension"));
  }
  return doc::MapOf({{"apiVersion", exec.At("apiVersion")},
                     {"kind", "ExecCredential"},
                     {"spec", std::move(spec)}});
}

Result<std::string> Output(const os::SpawnOptions& options) {
  NDP_TRY(const auto loop, os::EventLoop::Create());
  os::ExitStatus status;
  NDP_TRY(const auto child, os::Spawn(*loop, options, [&](os::ExitStatus ended) {
            status = ended;
            loop->Stop();
          }));
  loop->Run();
  if (!status.ok()) return Error(Code::kPermissionDenied, status.Text());
  std::string text(kLongestOutput, '\0');
  const ssize_t size = pread(options.stdout_fd, text.data(), text.size(), 0);
  text.resize(static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
  return text;
}

}  // namespace

Result<doc::Value> RunExecCredential(const doc::Value& exec, const doc::Value& cluster,
                                     const std::filesystem::path& directory) {
  const std::string version = exec.TextAt("apiVersion");
  if (version != "client.authentication.k8s.io/v1" &&
      version != "client.authentication.k8s.io/v1beta1") {
    return Error(Code::kUnsupported,
                 fmt::format("exec: apiVersion \"{}\" is not supported; expected "
                             "client.authentication.k8s.io/v1 or v1beta1",
                             version));
  }
  const bool interactive = exec.TextAt("interactiveMode") != "Never" && isatty(STDIN_FILENO) == 1;
  std::string command = exec.TextAt("command");
  if (command.contains('/')) command = (directory / command).string();
  std::vector<std::string> argv = {command};
  for (const doc::Value& argument : exec.At("args").items()) argv.push_back(argument.Text());
  std::vector<std::string> environment;
  for (const doc::Value& variable : exec.At("env").items()) {
    environment.push_back(variable.TextAt("name") + "=" + variable.TextAt("value"));
  }
  environment.push_back("KUBERNETES_EXEC_INFO=" +
                        doc::ToJson(ExecInfo(exec, cluster, interactive)));
  for (char** inherited = environ; *inherited != nullptr; ++inherited) {
    const std::string_view variable = *inherited;
    const std::string_view name = variable.substr(0, variable.find('=') + 1);
    const auto replaces = [name](const std::string& other) { return other.starts_with(name); };
    if (std::ranges::none_of(environment, replaces)) environment.emplace_back(variable);
  }

  const os::UniqueFd output(memfd_create("credential", MFD_CLOEXEC));
  if (!output) return ErrnoError(errno, "exec");
  auto text = Output({.argv = std::move(argv),
                      .environment = std::move(environment),
                      .stdin_fd = interactive ? STDIN_FILENO : -1,
                      .stdout_fd = output.get()});
  if (!text.ok()) {
    const std::string hint = exec.TextAt("installHint");
    return Error(text.error().code(),
                 fmt::format("exec: {}: {}{}{}", command, text.error().message(),
                             hint.empty() ? "" : "\n", hint));
  }
  const auto credential = doc::ParseJson(*text);
  if (credential.ok()) {
    const doc::Value& status = credential->At("status");
    if (!status.TextAt("token").empty() || !status.TextAt("clientCertificateData").empty()) {
      return status;
    }
  }
  return Error(
      Code::kPermissionDenied,
      fmt::format("exec: {} did not print an ExecCredential with a token or certificate", command));
}

}  // namespace ndp::kube
