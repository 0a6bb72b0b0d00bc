#include "cli/doctor.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <sys/klog.h>
#include <sys/utsname.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <future>
#include <optional>
#include <set>
#include <thread>
#include <utility>

#include "app/handover.h"
#include "app/service_settings.h"
#include "base/one_line.h"
#include "base/path.h"
#include "base/table.h"
#include "base/text.h"
#include "cdi/device_nodes.h"
#include "cdi/options.h"
#include "cli/command.h"
#include "cli/control.h"
#include "config/deployment.h"
#include "doc/json.h"
#include "driver/platform.h"
#include "health/probe.h"
#include "holders/pod_resources_socket.h"
#include "inventory/pci_bus.h"
#include "inventory/scan.h"
#include "nvml/driver_search.h"
#include "os/file.h"
#include "os/unix_socket.h"
#include "status/status_text.h"
#include "status/summary.h"

namespace ndp::cli {
namespace {

using Level = Finding::Level;

constexpr auto kDriverLimit = std::chrono::seconds(10);

// A call of a broken driver may never return, so nothing waits for the thread.
Result<driver::OneScan> ScanInTime(const config::Common& common) {
  const auto promise = std::make_shared<std::promise<Result<driver::OneScan>>>();
  auto answer = promise->get_future();
  std::thread([promise, common] {
    const auto scan = driver::ScanOnce(common);
    promise->set_value(scan);
    // Keeps the driver open until the process ends, because its shutdown can hang too.
    while (true) pause();
  }).detach();
  if (answer.wait_for(kDriverLimit) == std::future_status::ready) return answer.get();
  return Error(Code::kDeadlineExceeded, "the driver does not answer within 10 seconds");
}

class Examination {
 public:
  explicit Examination(const config::Inputs& inputs) {
    auto loaded = config::Load(inputs);
    if (!loaded.ok()) {
      config_error_ = loaded.error().message();
      loaded = config::LoadWithoutFile(inputs);
    }
    if (loaded.ok()) loaded_ = *std::move(loaded);
    if (auto node = AskReport(plugin().kubelet_socket); node.ok()) {
      status_ = *std::move(node);
    } else {
      status_error_ = node.error().message();
    }
    deployment_ = config::DeploymentIn(PluginSettings());
    host_ = os::HostFs(common().host_root);
    std::string& driver_root = loaded_.settings.common.driver_root_ctr_path;
    // The GPU Operator's start script tells only the plugin where the driver is.
    if (plugin().deployment == config::Deployment::kGpuOperator &&
        loaded_.origins["driver-root-ctr-path"].source == config::Source::kDefault &&
        !os::HostFs(driver_root).IsDirectory("/usr")) {
      driver_root = "/host";
    }
    driver_root = nvml::DetectDriverRoot(driver_root, host_);
    driver_ = os::HostFs(driver_root);
  }

  std::vector<Finding> Run() && {
    const auto scan = ScanInTime(common());
    const bool has_module =
        scan.ok() && scan->machine.platform != inventory::Platform::kNvml
            ? Add(Level::kFine, "driver module",
                  fmt::format("not needed on {}", inventory::PlatformName(scan->machine.platform)))
            : CheckModule();
    CheckLibrary(scan, has_module);
    if (scan.ok() && scan->machine.platform == inventory::Platform::kNvml)
      CheckNodes(scan->machine);
    CheckPermissions();
    CheckKubelet();
    CheckRuntime(scan.ok());
    if (scan.ok() && scan->machine.platform == inventory::Platform::kNvml) CheckSystemdReload();
    CheckCdi();
    CheckConfiguration();
    CheckPlugin();
    return std::move(findings_);
  }

 private:
  const config::Common& common() const { return loaded_.settings.common; }
  const config::Plugin& plugin() const { return loaded_.settings.plugin; }

  // The plugin's device list strategy; empty if unknown. Do not assume the default: on the node,
  // this process does not have the plugin's variables.
  std::string Strategy() const {
    if (status_ && status_->uses_dra) return "dra";
    if (status_ && status_->device_list) return status_->device_list->strategy;
    const doc::Value settings = config::ToJson(loaded_);
    const doc::Value& own = settings.At("device-list-strategy");
    return own.TextAt("origin") == "default" ? "" : config::ShortText(own.At("value"));
  }

  doc::Value PluginSettings() const {
    return status_ ? status_->settings : config::ToJson(loaded_);
  }

  const os::HostFs& Devices() const { return driver_.IsDirectory("/dev") ? driver_ : host_; }

  // Returns whether all is well.
  bool Add(Level level, std::string what, std::string text, std::string remedy = "") {
    findings_.push_back({level, std::move(what), std::move(text), std::move(remedy)});
    return level == Level::kFine;
  }

  // The first of the paths that exists on the host, as far as this process sees it.
  std::string FirstOnHost(std::initializer_list<std::string_view> paths) const {
    for (const std::string_view path : paths) {
      if (nvml::DriverRoot(driver_).Resolve(path) || nvml::DriverRoot(host_).Resolve(path)) {
        return std::string(path);
      }
    }
    return "";
  }

  bool CheckModule() {
    const std::string what = "driver module";
    if (const auto text = host_.Read("/proc/driver/nvidia/version"); text.ok()) {
      // "NVRM version: NVIDIA UNIX x86_64 Kernel Module  580.65.06  Wed Jul …"
      const auto words = Split(Split(*text, '\n').front(), ' ');
      const auto version = std::ranges::find_if(words, [](std::string_view word) {
        return word.contains('.') && word.front() >= '0' && word.front() <= '9';
      });
      return Add(Level::kFine, what, version == words.end() ? "loaded" : std::string(*version));
    }
    const inventory::PciBus bus = inventory::ReadPciBus(host_);
    const std::size_t gpus = bus.gpus.size() + bus.passed_through.size();
    if (gpus == 0) {
      return Add(Level::kFailure, what, "not loaded, and there is no NVIDIA GPU on the PCI bus",
                 "check that this node has a GPU, and that a virtual machine gets it");
    }
    return Add(Level::kFailure, what, fmt::format("not loaded, but the node has {} GPUs", gpus),
               "install NVIDIA's driver, or run `modprobe nvidia` and read the kernel log");
  }

  // Only the plugin knows whether a reset can help.
  std::string NextStepFor(const inventory::UnreadableGpu& gpu) const {
    if (status_) {
      const auto known = std::ranges::find(status_->gpus, gpu.index, &report::GpuReport::index);
      for (const report::ConditionReport& each : status_->conditions) {
        if (known != status_->gpus.end() && each.target.gpu == known->uuid &&
            each.remedy == known->remedy && each.remedy > Remedy::kWait) {
          return each.next_step;
        }
      }
    }
    return "look for NVRM messages in the kernel log; drain and reboot the node";
  }

  void CheckLibrary(const Result<driver::OneScan>& scan, bool has_module) {
    const std::string what = "driver library";
    if (!scan.ok() && !has_module) return;  // the library cannot work without it
    if (!scan.ok()) {
      Add(Level::kFailure, what, scan.error().message(),
          config::HowToReachDriver(deployment_) + "; after a driver update, reboot the node");
      return;
    }
    Add(Level::kFine, what, scan->driver->library().empty() ? "none" : scan->driver->library());
    const inventory::MachineState& machine = scan->machine;
    for (const inventory::UnreadableGpu& gpu : machine.unreadable) {
      Add(Level::kFailure, fmt::format("GPU {}", gpu.index), "cannot be read: " + gpu.reason,
          NextStepFor(gpu));
    }
    for (const inventory::Gpu& gpu : machine.gpus) {
      const health::Judgement fabric = health::Judge({.sample = {.fabric = gpu.fabric}}, {},
                                                     {.fabric_expected = machine.has_nvswitch});
      if (fabric.bad.empty()) continue;
      Add(Level::kFailure, "fabric", fmt::format("GPU {}: {}", gpu.index, fabric.bad[0].message),
          fabric.bad[0].next_step);
      break;  // usually all GPUs say the same
    }
    const std::size_t known = machine.gpus.size() + machine.unreadable.size();
    if (const std::size_t gpus = machine.gpus.size() + machine.unlisted.size(); gpus > known) {
      Add(Level::kWarning, "GPUs",
          fmt::format("the driver knows {} of {} GPUs on the PCI bus", known, gpus),
          fmt::format("look for NVRM messages about {} in the kernel log",
                      fmt::join(machine.unlisted, ", ")));
    } else {
      Add(Level::kFine, "GPUs", fmt::format("the driver knows {}", known));
    }
  }

  void CheckNodes(const inventory::MachineState& machine) {
    const os::HostFs& devices = Devices();
    const auto nodes = inventory::ReadDeviceNodes(devices);
    std::vector<std::string> missing;
    std::vector<std::string> closed;  // to users other than root
    const auto check = [&](const std::string& node) {
      constexpr unsigned kForAll = 0006;
      if (!nodes.contains(node)) {
        missing.push_back(node);
      } else if (const auto found = devices.Device(node);
                 found.ok() && (found->mode & kForAll) != kForAll) {
        closed.push_back(node);
      }
    };
    check("/dev/nvidiactl");
    check("/dev/nvidia-uvm");
    for (const inventory::Gpu& gpu : machine.gpus) std::ranges::for_each(gpu.device_nodes, check);
    const std::string what = "device nodes";
    if (!missing.empty()) {
      Add(Level::kFailure, what, "missing: " + Join(missing, ", "),
          "run `nvidia-smi` and `nvidia-modprobe -u -c=0` on the node, also after each boot");
    } else if (!closed.empty()) {
      Add(Level::kWarning, what, "only for root: " + Join(closed, ", "),
          "set NVreg_DeviceFileMode=0666 for the module nvidia, or run GPU pods as root");
    } else {
      Add(Level::kFine, what, fmt::format("{} in {}", nodes.size(), devices.Path("/dev").string()));
    }
  }

  void CheckPermissions() {
    if (geteuid() == 0) {
      Add(Level::kFine, "permissions", "running as root");
    } else {
      Add(Level::kWarning, "permissions", "not running as root, so some checks may fail",
          "run `ndp doctor` as root");
    }
  }

  void CheckKubelet() {
    const std::string& socket = plugin().kubelet_socket;
    const std::string what = "kubelet";
    if (socket.empty()) {
      Add(Level::kFine, what, "not used, because --kubelet-socket is empty");
      return;
    }
    const auto connected = os::ConnectUnix(socket);
    if (!os::SomebodyListens(connected)) {
      Add(Level::kFailure, what, connected.error().message(),
          "start the kubelet. Its socket is in /var/lib/kubelet/device-plugins, even with another "
          "--root-dir; if this process sees it elsewhere, set --kubelet-socket");
      return;
    }
    Add(Level::kFine, what, socket);
    const std::filesystem::path pods = holders::FindPodResourcesSocket(loaded_.settings);
    if (!os::SomebodyListens(os::ConnectUnix(pods))) {
      Add(Level::kWarning, what, fmt::format("{} does not answer", pods.string()),
          fmt::format("the plugin needs it to see which pods have ended: {}. Then run this check "
                      "in the plugin's pod",
                      config::HowToReachPodResources(deployment_)));
    }
  }

  void CheckRuntime(bool has_driver) {
    const std::string what = "container runtime";
    runtime_socket_ =
        FirstOnHost({"/run/containerd/containerd.sock", "/run/crio/crio.sock",
                     "/run/k3s/containerd/containerd.sock", "/run/k0s/containerd.sock",
                     "/var/snap/microk8s/common/run/containerd.sock", "/run/cri-dockerd.sock"});
    const std::string& socket = runtime_socket_;
    if (socket.empty()) {
      Add(Level::kWarning, what, "cannot be seen from here",
          "run `ndp doctor` on the node, outside of containers");
      return;
    }
    const bool needs_toolkit =
        Strategy().contains("envvar") || Strategy().contains("volume-mounts");
    std::string toolkit;
    for (const os::HostFs* files : {&host_, &driver_}) {
      const nvml::DriverRoot root(*files);
      toolkit = nvml::DriverSearch(root)
                    .Program("nvidia-container-runtime", {"/usr/local/nvidia/toolkit"})
                    .value_or(toolkit);
    }
    if (needs_toolkit && toolkit.empty()) {
      Add(has_driver ? Level::kWarning : Level::kFailure, what,
          fmt::format("{}, but NVIDIA's container toolkit is missing", socket),
          deployment_ == config::Deployment::kNdp
              ? "install nvidia-container-toolkit, or " +
                    config::HowToSet(deployment_, "DEVICE_LIST_STRATEGY", "auto")
          : deployment_ == config::Deployment::kGpuOperator
              ? "set toolkit.enabled=true in the GPU Operator's values, or install "
                "nvidia-container-toolkit"
              : "install nvidia-container-toolkit");
      return;
    }
    Add(Level::kFine, what,
        fmt::format("{}, {}", socket, toolkit.empty() ? "without NVIDIA's toolkit" : toolkit));
  }

  // If systemd manages the cgroups of pods, a reload resets their devices to those that it knows.
  void CheckSystemdReload() {
    const std::string what = "systemctl daemon-reload";
    const bool cgroupfs =
        !FirstOnHost({"/sys/fs/cgroup/kubepods", "/sys/fs/cgroup/devices/kubepods"}).empty();
    if (cgroupfs || FirstOnHost({"/run/systemd/system"}).empty()) {
      Add(Level::kFine, what,
          cgroupfs ? "systemd does not manage the cgroups of pods"
                   : "not checked, because systemd is not seen from here");
      return;
    }
    const doc::Value settings = PluginSettings();
    const bool by_hook = !Strategy().contains("cdi") &&
                         (Strategy().contains("envvar") || Strategy().contains("volume-mounts"));
    const bool passed =
        settings.At("pass-device-specs").TextAt("value") == "true" ||
        (config::ShortText(settings.At("device-list-strategy").At("value")) == "auto" &&
         cdi::ReadDevView(common()).can_pass);
    if (by_hook && !passed) {
      Add(Level::kWarning, what,
          "running pods can lose their GPUs, unless NVIDIA's runtime is in CDI mode",
          config::HowToSet(deployment_, "PASS_DEVICE_SPECS", "true") +
              ", then restart the GPU pods");
    }
    std::vector<std::string> unlinked;
    for (const std::string& path : inventory::ReadDeviceNodes(Devices())) {
      const auto node = Devices().Device(path);
      if (node.ok() &&
          FirstOnHost({fmt::format("/dev/char/{}:{}", node->major, node->minor)}).empty()) {
        unlinked.push_back(path.substr(path.rfind('/') + 1));
      }
    }
    if (unlinked.empty()) {
      Add(Level::kFine, what, "/dev/char has links to the device nodes");
      return;
    }
    Add(Level::kWarning, what,
        fmt::format("/dev/char has no link to {}. With runc 1.1.3 to 1.1.6 or systemd before 240, "
                    "running pods can lose their GPUs",
                    Join(unlinked, ", ")),
        "update these programs, or run `nvidia-ctk system create-dev-char-symlinks --create-all` "
        "after each boot");
  }

  void CheckCdi() {
    const std::string what = "CDI";
    if (status_ && status_->uses_dra) return CheckDra(*status_);
    if (!Strategy().contains("cdi")) {
      Add(Level::kFine, what,
          Strategy().empty() ? "not checked, because --device-list-strategy is not known"
                             : "not needed by --device-list-strategy");
      return;
    }
    for (const char* file :
         {"/etc/containerd/config.toml", "/var/lib/rancher/k3s/agent/etc/containerd/config.toml"}) {
      const std::string text = driver_.Read(file).value_or(host_.Read(file).value_or(""));
      if (!text.contains("enable_cdi = false")) continue;
      Add(Level::kFailure, what, fmt::format("turned off in {}", file),
          "set enable_cdi = true there, and restart containerd");
      return;
    }
    const doc::Value settings = PluginSettings();
    const std::string hook = settings.At("nvidia-cdi-hook-path").TextAt("value");
    const std::string directory = settings.At("cdi-spec-dir").TextAt("value");
    const bool no_hooks = std::ranges::count(settings.At("cdi-disable-hooks").At("value").items(),
                                             doc::Value("all")) > 0;
    const auto files = os::HostFs(directory).List("/").value_or({});
    const auto ours = std::ranges::count_if(
        files, [](const std::string& file) { return file.starts_with(cdi::kVendor); });
    if (ours == 0) {
      Add(Level::kFailure, what, fmt::format("{} has no file of the plugin", directory),
          "start the plugin, and see `ndp status`");
    } else if (!no_hooks && !runtime_socket_.empty() && FirstOnHost({hook}).empty()) {
      Add(Level::kFailure, what, fmt::format("the hook program {} is missing", hook),
          "install nvidia-container-toolkit-base, or " +
              config::HowToSet(deployment_, "NVIDIA_CDI_HOOK_PATH", "PATH"));
    } else {
      Add(Level::kFine, what, fmt::format("{} files in {}", ours, directory));
    }
  }

  // The plugin has checked the runtime, and has a condition if it is in doubt.
  void CheckDra(const report::NodeReport& node) {
    bool fine = true;
    for (const Reason::Id reason : {Reason::kNoCdiInRuntime, Reason::kSlicesNotPublished}) {
      const Condition* found = node.FindCondition(reason);
      if (found != nullptr) fine = Add(Level::kWarning, "DRA", found->message, found->next_step);
    }
    std::set<std::string> claims;
    for (const report::GpuReport& gpu : node.gpus)
      claims.insert(gpu.claims.begin(), gpu.claims.end());
    if (fine) Add(Level::kFine, "DRA", fmt::format("in use; prepared claims: {}", claims.size()));
  }

  void CheckConfiguration() {
    const std::string what = "configuration";
    const bool from_pod =
        status_ ? status_->settings_from_pod
                : os::Identify(app::ServicePaths{.plugins = plugin().socket_dir}.handover).ok();
    if (from_pod) Add(Level::kFine, what, std::string(status::kSettingsFromPod));

    std::string file = common().config_file;
    std::string error = config_error_;
    std::vector<std::string> warnings = loaded_.warnings;
    if (file.empty() && status_) {
      // The plugin has checked its own file, which this process may not see.
      file = status_->settings.At("config-file").TextAt("value");
      for (const Condition& each : status_->conditions) {
        if (each.reason == Reason::kConfigInvalid) error = each.message;
        if (each.reason == Reason::kConfigWarning) warnings.push_back(each.message);
      }
    } else if (file.empty() && !from_pod && host_.Exists(app::kPackagedConfig)) {
      file = host_.Path(app::kPackagedConfig);
      const auto loaded = config::Load({.flags = {{"config-file", {file}}}, .file_only = true});
      if (loaded.ok()) {
        warnings = loaded->warnings;
      } else {
        error = loaded.error().message();
      }
    }

    if (!error.empty()) {
      Add(Level::kFailure, what, error, "correct it; `ndp config validate FILE` checks a file");
      return;
    }
    for (const std::string& warning : warnings) {
      Add(Level::kWarning, what, warning, "correct it, or remove it if it is not needed");
    }
    if (!warnings.empty() || from_pod) return;
    if (file.empty()) {
      file =
          status_ ? "the plugin has no file" : "no file was checked; CONFIG_FILE is not set here";
    }
    Add(Level::kFine, what, file);
  }

  void CheckPlugin() {
    const std::string what = "plugin";
    if (!status_) {
      Add(Level::kFailure, what, status_error_,
          "read the log of the plugin's pod on this node: kubectl -n NAMESPACE logs POD");
      return;
    }
    const report::Tone tone = status::NodeTone(*status_);
    const bool blocked = std::ranges::any_of(status_->conditions, &Condition::blocks);
    const bool fine = status_->conditions.empty() && tone == report::Tone::kGood;
    std::set<std::string> reasons;
    for (const Condition& each : status_->conditions) reasons.insert(each.reason.name());
    std::string text = status_->summary;
    if (!reasons.empty()) text += fmt::format(" Conditions: {}.", fmt::join(reasons, ", "));
    Add(blocked || tone == report::Tone::kBad ? Level::kFailure
        : fine                                ? Level::kFine
                                              : Level::kWarning,
        what, text, fine ? "" : "`ndp status` says what is wrong and what to do");
  }

  config::Loaded loaded_;
  std::optional<report::NodeReport> status_;  // not set: the plugin does not answer
  std::string status_error_;
  config::Deployment deployment_ = config::Deployment::kNdp;
  std::string runtime_socket_;  // empty: this process does not see the files of the host
  std::string config_error_;
  os::HostFs driver_;
  os::HostFs host_;
  std::vector<Finding> findings_;
};

// The newest kernel messages of the driver.
std::string KernelMessages() {
  constexpr int kReadAll = 3;
  constexpr int kSize = 10;
  constexpr std::size_t kMaxLines = 200;
  const int size = klogctl(kSize, nullptr, 0);
  std::string text(static_cast<std::size_t>(std::max(size, 0)), '\0');
  const int got = size > 0 ? klogctl(kReadAll, text.data(), size) : -1;
  if (got < 0) return "cannot be read here; run `dmesg | grep NVRM` on the node\n";
  std::vector<std::string_view> lines;
  for (const std::string_view line : Split(std::string_view(text).substr(0, got), '\n')) {
    if (line.contains("NVRM") || line.contains("nvidia")) lines.push_back(line);
  }
  if (lines.empty()) return "none\n";
  const std::size_t skipped = lines.size() - std::min(lines.size(), kMaxLines);
  return fmt::format("{}\n",
                     fmt::join(lines.begin() + static_cast<long>(skipped), lines.end(), "\n"));
}

// Everything that a bug report needs. The settings and the status contain no secrets, and variables
// and files are not copied.
std::string BundleText(const config::Inputs& inputs, const std::string& findings) {
  utsname kernel{};
  uname(&kernel);
  std::string out = fmt::format("{}\n{}\n{} {} {}\n\n== ndp doctor\n{}", VersionText(),
                                FormatWallTime(SystemClock().Wall()), kernel.sysname,
                                kernel.release, kernel.machine, findings);
  auto loaded = config::Load(inputs);
  if (!loaded.ok()) loaded = config::LoadWithoutFile(inputs);
  if (loaded.ok()) {
    out += fmt::format("\n== configuration\n{}\n", doc::ToJson(config::ToJson(*loaded), 2));
    const auto answers = AskStatus(loaded->settings.plugin.kubelet_socket);
    for (const doc::Value& status : answers.value_or({})) {
      out += fmt::format("\n== status\n{}\n", doc::ToJson(status, 2));
    }
  }
  return out + "\n== kernel messages of the driver\n" + KernelMessages();
}

}  // namespace

std::vector<Finding> Examine(const config::Inputs& inputs) { return Examination(inputs).Run(); }

std::string FindingsText(const std::vector<Finding>& findings, bool colour) {
  static constexpr std::pair<std::string_view, std::string_view> kLevels[] = {
      {"ok", kGreen}, {"warning", kYellow}, {"failure", kRed}};
  std::string out;
  for (const Finding& finding : findings) {
    const auto& [word, shade] = kLevels[static_cast<std::size_t>(finding.level)];
    std::string line = Wrap(fmt::format("{:8} {}: {}", word, finding.what, finding.text), 9);
    if (colour) line.replace(0, word.size(), InColour(word, shade));
    out += line;
    if (!finding.remedy.empty()) {
      out += status::WrapStep("         → " + finding.remedy, 11);
    }
  }
  return out;
}

std::string UsersOfNode(const std::string& node, const std::vector<os::HostFs>& roots) {
  // Only the host's own processes include this one of the kernel.
  const auto root = std::ranges::find_if(roots, [](const os::HostFs& each) {
    return Trim(each.Read("/proc/2/comm").value_or("")) == "kthreadd";
  });
  if (root == roots.end()) return "run this on the node to see them";
  std::vector<std::string> users;
  bool hidden = false;
  for (const std::string& pid : root->List("/proc").value_or({})) {
    if (!ParseUnsigned(pid)) continue;
    const std::string directory = "/proc/" + pid;
    const auto fds = root->List(directory + "/fd");
    if (!fds.ok() && fds.error().code() == Code::kPermissionDenied) hidden = true;
    for (const std::string& fd : fds.value_or({})) {
      std::error_code error;
      const std::string link = fmt::format("{}/fd/{}", directory, fd);
      const std::filesystem::path file = std::filesystem::read_symlink(root->Path(link), error);
      if (error == std::errc::permission_denied) hidden = true;
      if (file != node) continue;
      users.push_back(
          fmt::format("{} ({})", Trim(root->Read(directory + "/comm").value_or("?")), pid));
      break;
    }
  }
  if (hidden) {
    users.emplace_back(geteuid() == 0 ? "some processes are hidden, even from root"
                                      : "some processes are hidden; run this on the node as root");
  }
  return users.empty() ? "none" : Join(users, ", ");
}

bool UsesColour() {
  const auto no_colour = config::ProcessEnv("NO_COLOR");
  return isatty(STDOUT_FILENO) != 0 && (!no_colour || no_colour->empty());
}

int RunDoctor(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(
      name, "Checks this node from the driver to the plugin, also if the plugin does not run.");
  arguments.Examples({{"ndp doctor", "one line for each check, and what to do"},
                      {"ndp doctor --bundle report.txt", "a file for a bug report"},
                      {"ndp doctor --bundle - >report.txt", "the same from a pod"}});
  std::string kubelet_socket;
  std::string driver_root;
  std::string host_root;
  std::string bundle;
  arguments.Option("--bundle", bundle, "also write a file for a bug report; -: print only that");
  AddSocketOption(arguments, kubelet_socket);
  arguments.Path("--driver-root-ctr-path", driver_root,
                 "where this process sees the driver root [the plugin's, or detected]");
  arguments.Path("--host-root", host_root, "where this process sees /proc and /sys [/]");
  if (const auto status = arguments.Parse(args)) return *status;
  if (const Status valid = CheckSocketOption(kubelet_socket); !valid.ok()) {
    return Fail(name, valid.error());
  }
  // In the plugin's container, its variables are here too.
  config::Inputs inputs{.flags = {{"kubelet-socket", {kubelet_socket}}}};
  if (!driver_root.empty()) inputs.flags["driver-root-ctr-path"] = {driver_root};
  if (!host_root.empty()) inputs.flags["host-root"] = {host_root};
  const std::vector<Finding> findings = Examine(inputs);
  const bool to_output = bundle == "-";
  if (!to_output) std::fputs(FindingsText(findings, UsesColour()).c_str(), stdout);
  if (!bundle.empty()) {
    const Status written =
        os::WriteNamedFile(to_output ? "/dev/stdout" : AbsoluteFrom(bundle),
                           BundleText(inputs, FindingsText(findings, /*colour=*/false)));
    if (!written.ok()) return Fail(name, written.error());
  }
  const bool failed =
      std::ranges::find(findings, Level::kFailure, &Finding::level) != findings.end();
  return failed ? kFailed : kOk;
}

}  // namespace ndp::cli
