#include "kubectl/access/route.h"

#include <fmt/format.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <fstream>

#include "base/text.h"
#include "config/load.h"
#include "os/process.h"

namespace ndp::kubectl {

// A pipe, as in `--kubeconfig <(command)`, can be read only once. Its copy is in memory, because it
// has credentials, and kubectl inherits it.
std::string ApiRoute::Rereadable(const std::string& file) {
  std::error_code ignored;
  if (!std::filesystem::is_fifo(file, ignored)) return file;
  std::string copy =
      fmt::format("/proc/self/fd/{}", copies_.emplace_back(memfd_create("kubeconfig", 0)).get());
  std::ofstream(copy) << std::ifstream(file).rdbuf();
  return copy;
}

Status ApiRoute::Open(RouteChoice choice) {
  const bool needs_kubectl = !choice.flags.given.empty();
  std::vector<std::string> files;
  if (!choice.kubeconfig.empty()) {
    files.push_back(Rereadable(choice.kubeconfig));
    choice.flags.given.push_back("--kubeconfig=" + files.front());
  } else if (const auto variable = config::ProcessEnv("KUBECONFIG")) {
    for (const std::string_view file : Split(*variable, ':')) {
      if (!file.empty()) files.push_back(Rereadable(std::string(file)));
    }
    setenv("KUBECONFIG", Join(files, ":").c_str(), 1);
  }
  if (files.empty()) files.push_back(config::ProcessEnv("HOME").value_or("") + "/.kube/config");
  if (!choice.context.empty()) choice.flags.given.push_back("--context=" + choice.context);
  flags_ = choice.flags;

  progress_.Set("starting kubectl");
  auto proxy = KubectlProxy::Start(loop_, progress_, choice.flags, choice.patches);
  progress_.Clear();
  if (proxy.ok()) {
    proxy_ = *std::move(proxy);
    return {};
  }
  const bool has_kubectl = proxy.error().code() != Code::kNotFound;
  if (needs_kubectl) {
    if (has_kubectl) return proxy.error();
    return Error(Code::kNotFound, fmt::format("{} needs kubectl in PATH",
                                              Split(choice.flags.given.front(), '=').front()));
  }

  kubeconfig_ = {
      .files = {files.begin(), files.end()}, .context = choice.context, .run_exec = true};
  const bool in_pod = choice.flags.given.empty() && config::ProcessEnv("KUBERNETES_SERVICE_HOST") &&
                      std::ranges::none_of(files, [](const std::string& file) {
                        std::error_code ignored;
                        return std::filesystem::exists(file, ignored);
                      });
  auto access =
      in_pod ? kube::AccessOfPod(config::ProcessEnv) : kube::AccessOfKubeconfig(kubeconfig_);
  if (access.ok()) {
    access_ = *std::move(access);
    return {};
  }
  if (access.error().code() != Code::kUnsupported) return access.error();
  if (has_kubectl) return proxy.error();
  return Error(Code::kUnsupported, access.error().message() + ", or put kubectl in PATH");
}

std::unique_ptr<kube::ApiClient> ApiRoute::NewClient(Duration limit, int retries) {
  kube::ApiClient::Carrier carrier;
  if (proxy_) {
    carrier = [this, limit](const kube::ApiRequest& request, kube::ApiClient::Done done) {
      return proxy_->Send(request, limit, std::move(done));
    };
  }
  return std::make_unique<kube::ApiClient>(
      loop_, clock_, access(),
      kube::ApiClient::Limits{
          .per_second = 0, .answer = limit, .compressed = true, .retries = retries},
      std::move(carrier));
}

Error ApiRoute::ExecKubectl(std::vector<std::string> args) {
  proxy_.reset();
  args.insert(args.begin(), flags_.given.begin(), flags_.given.end());
  std::string name = "kubectl";
  std::vector<char*> argv = {name.data()};
  for (std::string& arg : args) argv.push_back(arg.data());
  argv.push_back(nullptr);
  sigset_t none;
  sigemptyset(&none);
  os::RestoreSignals(none);
  execvp(argv[0], argv.data());
  if (errno == ENOENT) return {Code::kNotFound, "this command needs kubectl in PATH"};
  return ErrnoError(errno, "start kubectl");
}

bool ApiRoute::LogInAgain() {
  if (!access().login_command) return false;
  if (proxy_) return true;  // kubectl has done it when it saw the 401
  progress_.Clear();
  auto renewed = kube::AccessOfKubeconfig(kubeconfig_);
  if (!renewed.ok() || renewed->address() != access_.address()) return false;
  access_ = *std::move(renewed);
  return true;
}

}  // namespace ndp::kubectl
