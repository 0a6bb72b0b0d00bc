// `ndp-sim kubelet` and `ndp-sim kubelet-ctl`.
#include <fmt/format.h>
#include <unistd.h>

#include <csignal>
#include <cstdio>

#include "doc/json.h"
#include "os/file.h"
#include "os/process.h"
#include "sim_cmd/commands.h"
#include "sim_cmd/kubelet_directory.h"
#include "sim_kubelet/commands.h"
#include "sim_machine/simulation.h"

namespace ndp::sim {

Result<Kubelet::Options> KubeletOptions(const SimOptions& options) {
  const std::filesystem::path dir = options.dir;
  Kubelet::Options kubelet{.directory = dir / "kubelet",
                           .pod_resources = dir / "pod-resources" / kKubeletSocket,
                           .topology_policy = options.topology_policy};
  if (options.like == "1.31") {
    kubelet.version = Kubelet::Version::k131;
    kubelet.pod_files.directories = dir / "pods";
    if (!options.no_machine) kubelet.pod_files.cgroups = dir / "root/sys/fs/cgroup/kubepods";
  } else if (options.like == "1.34") {
    kubelet.version = Kubelet::Version::k134;
  } else if (options.like != "1.37") {
    return Error(Code::kInvalidArgument, "--like " + options.like + ": must be 1.31, 1.34 or 1.37");
  }
  return kubelet;
}

Result<os::FileLock> LockKubeletDirectory(const std::filesystem::path& dir) {
  NDP_TRY(os::MakeDirectory(dir / "kubelet"));
  auto lock = os::FileLock::OfDirectory(dir / "kubelet");
  if (lock.ok() || lock.error().code() != Code::kUnavailable) return lock;
  return Error(Code::kUnavailable,
               fmt::format("{0}: a kubelet stand-in is running here already (ndp-sim kubelet-ctl "
                           "--dir {0} quit ends it)",
                           dir.string()));
}

Status RunKubelet(const SimOptions& options) {
  NDP_TRY(Kubelet::Options kubelet_options, KubeletOptions(options));
  if (!options.no_machine) NDP_TRY(CheckMachine(options.dir).Context("--dir"));
  NDP_TRY(const os::FileLock lock, LockKubeletDirectory(options.dir));
  os::BlockSignals({SIGTERM, SIGINT, SIGPIPE});
  kubelet_options.on_event = [](const doc::Value& event) {
    fmt::print("{}\n", doc::ToJson(event));
    std::fflush(stdout);
  };
  Kubelet kubelet(kubelet_options);
  NDP_TRY(kubelet.Start());
  NDP_TRY(const auto commands, ServeCommands(kubelet_options.directory, kubelet));
  sigset_t end;
  sigemptyset(&end);
  sigaddset(&end, SIGTERM);
  sigaddset(&end, SIGINT);
  int signal = 0;
  sigwait(&end, &signal);
  kubelet.Stop();
  std::filesystem::remove(kubelet_options.directory / kControlSocket);
  _exit(0);  // commands may still be running
}

Status ControlKubelet(const SimOptions& options) {
  auto answer = SendCommand(std::filesystem::path(options.dir) / "kubelet", options.command);
  if (!answer.ok()) {
    if (answer.error().code() == Code::kInvalidArgument) return std::move(answer).error();
    return std::move(answer).error().WithContext(fmt::format(
        "no kubelet stand-in answers (does ndp-sim kubelet --dir {} run?)", options.dir));
  }
  fmt::print("{}\n", *answer);
  if (answer->starts_with(R"({"ok":true)")) return {};
  return Error(Code::kInternal, "the command failed");
}

}  // namespace ndp::sim
