// The command line of `ndp selftest`.
#include "selftest/selftest.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/duration.h"
#include "base/path.h"
#include "cli/command.h"
#include "cli/control.h"
#include "cli/doctor.h"
#include "cli/plugin_roots.h"
#include "config/load.h"
#include "config/variables.h"
#include "doc/value.h"
#include "driver/roots.h"
#include "observe/history_client.h"
#include "os/host_fs.h"
#include "os/process.h"
#include "os/unique_fd.h"
#include "record/recorder.h"

namespace ndp::cli {
namespace {

// The plugin's own pod has the kubelet's directory, and is tested like the node.
bool IsWorkloadPod(const selftest::SelftestOptions& options) {
  return config::ProcessEnv("KUBERNETES_SERVICE_HOST") && options.common.host_root == "/" &&
         options.common.driver_root_ctr_path == "/" &&
         !os::HostFs(options.kubelet_directory).IsDirectory("/");
}

// The selftest names the driver root by the path at which it sees that directory.
void CompleteRoots(const std::string& kubelet_socket, config::Common& common) {
  config::Loaded loaded;
  config::Common& found = loaded.settings.common;
  if (common.driver_root_ctr_path.empty()) {
    found.host_root = common.host_root;
    const auto plugin = AskReport(kubelet_socket);
    FindRootsOfPlugin(plugin.ok() ? plugin->settings : doc::Value(), loaded);
    common.driver_root_ctr_path = found.driver_root_ctr_path;
  }
  common.driver_root = common.driver_root_ctr_path = AbsoluteFrom(common.driver_root_ctr_path);
  common.dev_root =
      found.dev_root != found.driver_root
          ? found.dev_root
          : driver::DefaultDevRoot(common.driver_root, os::HostFs(common.driver_root));
}

bool IsStandardOutput(const std::string& file) {
  struct stat named{}, output{};
  return stat(file.c_str(), &named) == 0 && fstat(STDOUT_FILENO, &output) == 0 &&
         named.st_dev == output.st_dev && named.st_ino == output.st_ino;
}

// The checks only provide the calls to record. Their verdict and advice are for a node that runs
// the plugin, so they are not shown.
int WriteObserverReport(const std::string& name, selftest::SelftestOptions options) {
  const auto history =
      observe::ReadLocalHistory().Context("--observer-report must run in an observer's container");
  if (!history.ok()) return Fail(name, history.error());
  options.is_recorded = options.only_queries = true;
  const auto run = [&options] {
    const os::UniqueFd nowhere(open("/dev/null", O_WRONLY | O_CLOEXEC));
    dup2(nowhere ? nowhere.get() : STDERR_FILENO, STDOUT_FILENO);
    selftest::Checklist list(/*json=*/false, /*colour=*/false);
    selftest::RunChecks(options, list);
    return list.Finish();
  };
  fmt::print(stderr, "Recording the driver's answers. No CUDA kernel runs.\n");
  const auto recorded =
      record::RunRecorded({.file = "/dev/stdout",
                           .roots = {options.common.host_root, options.common.driver_root_ctr_path},
                           .program = VersionText(),
                           .observed = report::HistoryLines(*history),
                           .gzip = true},
                          run);
  if (!recorded.ok()) return Fail(name, recorded.error());
  fmt::print(stderr, "Wrote the report. Findings: {}. XIDs: {}.\n", history->findings.size(),
             history->xids.size());
  return kOk;
}

}  // namespace

int RunSelftest(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(
      name,
      "Checks the driver, allocates each GPU through a temporary plugin, and tests the "
      "arithmetic, memory and PCIe copies of each free one. Only --change changes anything. Exit "
      "status: "
      "0 passed, 1 failed, 3 no kernel has run.");
  arguments.Examples({{"ndp selftest", "test the free GPUs of a node, or the GPUs of a pod"},
                      {"ndp selftest --even-if-used 0", "test a GPU that drives your desktop"},
                      {"ndp selftest --change 0 --dry-run", "show what --change would do"},
                      {"ndp selftest --record - >gpus.jsonl", "get a recording out of a pod"}});
  selftest::SelftestOptions options;
  std::string& driver_root = options.common.driver_root_ctr_path;
  std::string& host_root = options.common.host_root;
  driver_root = config::ProcessEnv("DRIVER_ROOT_CTR_PATH")
                    .value_or(config::ProcessEnv("CONTAINER_DRIVER_ROOT").value_or(""));
  host_root = config::VariableValue(config::Program::kDevicePlugin, config::Kind::kText,
                                    "HOST_ROOT", config::ProcessEnv("HOST_ROOT").value_or("/"))
                  .value_or("/");
  std::string output = "text";
  std::string timeout = "60s";
  std::string kubelet_socket;
  std::string recording;
  arguments.Option("-o,--output", output, "output format [text]", {"text", "json"});
  arguments.Option("--timeout", timeout, "timeout of each driver call [60s]");
  arguments.Option("--even-if-used", options.even_if_used,
                   "run the kernel on this GPU (index, UUID or PCI address) even if processes such "
                   "as your desktop use it, but never if a pod holds it");
  arguments.Option(
      "--change", options.change,
      "for a spare machine: reset and partition this GPU (index, UUID or PCI address), "
      "and restore it");
  arguments.Flag("--dry-run", options.dry_run, "with --change: only show what it would do");
  arguments.Option("--record", recording,
                   "record the driver's responses in this file, without UUIDs and names; -: to "
                   "standard output, and the checks to standard error");
  bool observer_report = false;
  arguments.Flag("--observer-report", observer_report,
                 "in an observer's pod: write a compressed recording with the observer's findings "
                 "and XIDs to standard output, and run no kernel");
  AddSocketOption(arguments, kubelet_socket);
  arguments.Path("--driver-root-ctr-path", driver_root,
                 "where this process sees the driver root [detected] [$DRIVER_ROOT_CTR_PATH]");
  arguments.Path("--host-root", host_root,
                 "where this process sees /proc and /sys [/] [$HOST_ROOT]");
  if (const auto status = arguments.Parse(args)) return *status;
  os::LowerFileLimit();
  // A script's empty variable must not turn into a plain test that passes.
  for (std::size_t i = 1; i < args.size(); ++i) {
    if (args[i].empty() && (args[i - 1] == "--change" || args[i - 1] == "--record")) {
      return RefuseArguments(name, args[i - 1] + ": the value is empty");
    }
  }
  if (const Status valid = CheckSocketOption(kubelet_socket); !valid.ok()) {
    return RefuseArguments(name, valid.error().message());
  }
  if (options.dry_run && options.change.empty()) {
    return RefuseArguments(name, "--dry-run needs --change GPU; without it nothing is changed");
  }
  if (!options.even_if_used.empty() && !options.change.empty()) {
    return RefuseArguments(name, "--change needs a free GPU; omit --even-if-used");
  }
  if (observer_report && (output != "text" || !recording.empty() || !options.change.empty() ||
                          !options.even_if_used.empty())) {
    return RefuseArguments(
        name,
        "--observer-report cannot be combined with -o json, --record, --change or --even-if-used");
  }
  if (observer_report && isatty(STDOUT_FILENO) != 0) {
    return RefuseArguments(name,
                           "--observer-report writes compressed data; redirect it to a file, and "
                           "run kubectl exec without -t");
  }
  recording = recording == "-" ? "/dev/stdout" : AbsoluteFrom(recording);
  const bool records_to_output = IsStandardOutput(recording);
  if (records_to_output && output == "json") {
    return RefuseArguments(
        name, "the recording and -o json cannot both go to standard output; give --record a file");
  }
  options.limit = ParseDuration(timeout).value_or({});
  if (options.limit < std::chrono::seconds(1) || options.limit > std::chrono::hours(1)) {
    return RefuseArguments(name, "--timeout: expected a time from 1s to 1h, e.g. 120s");
  }
  host_root = host_root.empty() ? "/" : AbsoluteFrom(host_root);
  CompleteRoots(kubelet_socket, options.common);
  options.kubelet_directory = SocketDirectory(kubelet_socket);
  options.in_pod = IsWorkloadPod(options);
  if (observer_report) return WriteObserverReport(name, options);
  options.is_recorded = !recording.empty();

  const auto run = [&] {
    // This is then a child of the recorder, which keeps the standard output.
    if (records_to_output) dup2(STDERR_FILENO, STDOUT_FILENO);
    selftest::Checklist list(output == "json", UsesColour());
    selftest::RunChecks(options, list);
    return list.Finish();
  };
  if (!options.is_recorded) return run();
  const auto status = record::RunRecorded(
      {.file = recording, .roots = {host_root, driver_root}, .program = VersionText()}, run);
  return status.ok() ? *status : Fail(name, status.error());
}

}  // namespace ndp::cli
