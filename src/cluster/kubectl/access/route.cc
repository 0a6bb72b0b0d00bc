#include "kubectl/access/route.h"

#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>

#include "base/text.h"
#include "config/load.h"
#include "kubectl/access/platform.h"
#include "kubectl/access/process.h"
#include "kubectl/access/proxy.h"

namespace ndp::kubectl {
namespace {

std::string EnvOrEmpty(const char* name) { return config::ProcessEnv(name).value_or(""); }

// A peer can close its connection while we write to it.
void BlockSigpipe() {
  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGPIPE);
  sigprocmask(SIG_BLOCK, &signals, nullptr);
}

// The files that kubectl will read. Updates KUBECONFIG if it names a pipe.
Result<std::vector<std::string>> PrepareKubeconfigs(const std::string& flag) {
  const std::string variable = EnvOrEmpty("KUBECONFIG");
  const auto given = flag.empty() ? Split(variable, ':') : std::vector<std::string_view>{flag};
  std::vector<std::string> files;
  for (const std::string_view file : given) {
    if (file.empty()) continue;
    NDP_TRY(std::string path, platform::Rereadable(std::string(file)));
    files.push_back(std::move(path));
  }
  if (flag.empty() && !variable.empty()) setenv("KUBECONFIG", Join(files, ":").c_str(), 1);
  if (files.empty()) files.push_back(EnvOrEmpty("HOME") + "/.kube/config");
  return files;
}

// That file can forbid the kubeconfig's login command, and only kubectl applies it.
bool HasKuberc() {
  const std::string variable = EnvOrEmpty("KUBERC");
  if (!variable.empty()) return variable != "off";
  std::error_code ignored;
  return std::filesystem::exists(EnvOrEmpty("HOME") + "/.kube/kuberc", ignored);
}

}  // namespace

Status ApiRoute::Open(const RouteChoice& choice) {
  BlockSigpipe();
  NDP_TRY(const std::vector<std::string> files, PrepareKubeconfigs(choice.kubeconfig));
  flags_ = choice.flags;
  if (!choice.kubeconfig.empty()) flags_.given.push_back("--kubeconfig=" + files.front());
  if (!choice.context.empty()) flags_.given.push_back("--context=" + choice.context);

  progress_.Set("starting kubectl");
  Status proxy = StartProxy(choice.patches);
  progress_.Clear();
  if (proxy.ok()) return {};
  const bool has_kubectl = proxy.error().code() != Code::kNotFound;
  if (has_kubectl && (!choice.flags.given.empty() || HasKuberc())) return proxy;
  if (!choice.flags.given.empty()) {
    return Error(Code::kNotFound, fmt::format("{} needs kubectl or oc in PATH",
                                              Split(choice.flags.given.front(), '=').front()));
  }
  Status direct = ConnectDirectly(files, choice.context);
  if (has_kubectl && !direct.ok() && direct.error().code() == Code::kUnsupported) return proxy;
  return direct;
}

// Newer releases of kubectl pass their own path in KUBECTL_PATH. If that program fails, the next
// one is tried: the path can be that of a multi-call binary, and users' scripts set the variable
// too.
Status ApiRoute::StartProxy(bool patches) {
  Error failure(Code::kNotFound, "kubectl is not in PATH");
  for (const std::string& program :
       std::vector<std::string>{EnvOrEmpty("KUBECTL_PATH"), "kubectl", "oc"}) {
    if (program.empty()) continue;
    auto proxy = KubectlProxy::Start(program, progress_, flags_, patches);
    if (proxy.ok()) {
      transport_ = *std::move(proxy);
      program_ = program;
      through_kubectl_ = true;
      return {};
    }
    if (proxy.error().code() == Code::kNotFound) continue;
    if (failure.code() == Code::kNotFound || program == "kubectl") {
      failure = proxy.error();
      program_ = program;
    }
    if (program == "kubectl" && HasKuberc()) break;
  }
  return failure;
}

Status ApiRoute::ConnectDirectly(const std::vector<std::string>& files,
                                 const std::string& context) {
  const bool in_pod = flags_.given.empty() && config::ProcessEnv("KUBERNETES_SERVICE_HOST") &&
                      std::ranges::none_of(files, [](const std::string& file) {
                        std::error_code ignored;
                        return std::filesystem::exists(file, ignored);
                      });
  kube::KubeconfigChoice kubeconfig{.context = context, .run_exec = true};
  if (!in_pod) kubeconfig.files.assign(files.begin(), files.end());
  NDP_TRY(transport_, platform::ConnectWithoutKubectl(kubeconfig));
  if (!EnvOrEmpty("HTTPS_PROXY").empty() || !EnvOrEmpty("https_proxy").empty()) {
    fmt::print(stderr,
               "kubectl ndp: ignoring HTTPS_PROXY and connecting directly to {}; to use the proxy, "
               "put a working kubectl or oc in PATH\n",
               Printable(access().address()));
  }
  return {};
}

void ApiRoute::RunOnce(Duration longest) {
  transport_->RunOnce(std::min(longest, Progress::kRefreshPeriod));
  if (after_wait_) after_wait_();
  progress_.Refresh();
}

Error ApiRoute::ExecKubectl(std::vector<std::string> args) {
  transport_.reset();
  args.insert(args.begin(), flags_.given.begin(), flags_.given.end());
  const int error = ExecProgram(program_, std::move(args));
  if (error == ENOENT) return {Code::kNotFound, "this command needs kubectl or oc in PATH"};
  return ErrnoError(error, "start " + program_);
}

bool ApiRoute::LogInAgain() { return transport_->LogInAgain(); }

}  // namespace ndp::kubectl
