#include "cdi/node_facts.h"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <string_view>
#include <system_error>
#include <vector>

#include "base/path.h"
#include "base/text.h"
#include "cdi/toml.h"
#include "driver/injection.h"
#include "driver/roots.h"
#include "nvml/driver_search.h"

namespace ndp::cdi {
namespace {

using nvml::DriverRoot;

// Packages, then Talos and Flatcar.
constexpr const char* kHookDirectories[] = {"/usr/bin", "/usr/local/bin", "/opt/bin"};

// Where the GPU Operator may have installed its toolkit. Outside of GKE, /home is often a network
// file system that can hang, so GKE's directory is searched only if something points to GKE.
std::vector<std::string> OperatorToolkits(const config::Settings& settings,
                                          const ContainerRuntime& runtime) {
  constexpr std::string_view kOnGke = "/home/kubernetes/bin/nvidia/toolkit";
  std::vector<std::string> directories = {"/usr/local/nvidia/toolkit"};
  if (nvml::IsGkeDriverDirectory(settings.common.driver_root) ||
      CleanPath(runtime.nvidia_program).starts_with(kOnGke) ||
      CleanPath(settings.cdi.hook_path).starts_with(kOnGke)) {
    directories.emplace_back(kOnGke);
  }
  return directories;
}

// The directory that is the node's / if the settings are right.
std::string SupposedNodeRoot(const config::Common& common) {
  const std::string root = CleanPath(common.driver_root);
  std::string seen = CleanPath(common.driver_root_ctr_path);
  if (root == "/") return seen;
  if (seen == root || !seen.ends_with(root)) return common.host_root;
  return seen.substr(0, seen.size() - root.size());
}

bool IsSameDirectory(const std::filesystem::path& one, const std::filesystem::path& other) {
  std::error_code missing;
  return std::filesystem::equivalent(one, other, missing);
}

// On every node, /var/run is a link to /run.
std::string WithoutVarRun(std::string path) {
  constexpr std::string_view kVar = "/var";
  if (const std::size_t at = path.find("/var/run/"); at != std::string::npos) {
    path.erase(at, kVar.size());
  }
  return path;
}

// In a pod the directory has another path, so we compare the directories themselves. Outside of
// one, it may not exist before the first file is written.
Fact ReadsDirectory(const DriverRoot& node, const ContainerRuntime& runtime,
                    const std::string& ours) {
  if (!runtime.cdi_directories) return Fact::kUnseen;
  return FactOf(std::ranges::any_of(*runtime.cdi_directories, [&](const std::string& each) {
    const std::string directory = WithoutVarRun(CleanPath(each));
    const auto real = node.Locate(directory);
    return real ? IsSameDirectory(*real, ours)
                : JoinPath(node.fs().root().native(), directory) == WithoutVarRun(CleanPath(ours));
  }));
}

Toolkit ReadToolkitSettings(const DriverRoot& root, const ContainerRuntime& runtime,
                            const std::vector<std::string>& of_operator, const Toolkit& last) {
  // The Operator's toolkit has its settings beside its programs.
  std::vector<std::string> directories = of_operator;
  if (!runtime.nvidia_program.empty()) {
    directories = {std::string(ParentPath(CleanPath(runtime.nvidia_program)))};
  }
  for (std::string& directory : directories) directory += "/.config";
  directories.insert(directories.end(), {"/etc", "/usr/local/etc"});
  for (const std::string& directory : directories) {
    const std::string file = directory + "/nvidia-container-runtime/config.toml";
    if (!root.IsFile(file)) continue;
    const auto text = root.Read(file);
    const auto settings = text.ok() ? ParseToml(*text) : text.error();
    Toolkit toolkit{.config_file = file};
    if (!settings.ok()) {
      if (last.config_file == file) toolkit = last;
      toolkit.config_error = fmt::format("{} cannot be read: {}", file, settings.error().message());
      return toolkit;
    }
    toolkit.accepts_variable =
        FactOf(settings->At("accept-nvidia-visible-devices-envvar-when-unprivileged")
                   .AsBool()
                   .value_or(true));
    toolkit.accepts_mounts = FactOf(
        settings->At("accept-nvidia-visible-devices-as-volume-mounts").AsBool().value_or(false));
    // Two more programs have a fixed mode.
    const doc::Value& table = settings->At("nvidia-container-runtime");
    toolkit.needs_own_cdi_files =
        runtime.nvidia_program.ends_with(".cdi") ||
        (table.TextAt("mode") == "cdi" && !runtime.nvidia_program.ends_with(".legacy"));
    toolkit.knows_only_all =
        toolkit.needs_own_cdi_files &&
        table.At("modes").At("cdi").TextAt("default-kind") == "management.nvidia.com/gpu";
    const std::string mode = table.TextAt("mode");
    if (!mode.empty() && mode != "auto") toolkit.is_legacy = FactOf(mode == "legacy");
    const std::vector<doc::Value>& runtimes = table.At("runtimes").items();
    toolkit.prefers_crun = !runtimes.empty() && runtimes.front().Text().ends_with("crun");
    return toolkit;
  }
  return {};
}

// The mode `auto` is legacy before toolkit 1.18. Two signs tell the version, and must not differ.
Fact IsLegacy(const config::Common& common, const NodeFacts& facts) {
  const Toolkit& toolkit = facts.toolkit;
  const std::string& program = facts.runtime.nvidia_program;
  if (program.ends_with(".legacy")) return Fact::kYes;
  if (program.ends_with(".cdi")) return Fact::kNo;
  if (toolkit.is_legacy != Fact::kUnseen) return toolkit.is_legacy;
  if (!toolkit.config_error.empty() || (toolkit.config_file.empty() && !facts.sees_node)) {
    return Fact::kUnseen;
  }
  std::set<bool> is_old;
  if (toolkit.hook) is_old.insert(toolkit.hook->lacks.contains("disable-device-node-modification"));
  if (const std::string version = ToolkitVersion(common); version.starts_with("1.")) {
    if (const auto minor = ParseUnsigned(Split(version, '.')[1])) is_old.insert(*minor < 18);
  }
  if (is_old.size() != 1) return Fact::kUnseen;
  if (is_old.contains(true)) return Fact::kYes;
  // Without NVIDIA's runtime, CRI-O or Docker may call the hook itself.
  return facts.runtime.has_nvidia == Fact::kYes ? Fact::kNo : Fact::kUnseen;
}

// Empty if there is none. A path that is set is the only one that counts.
std::string FindHook(const DriverRoot& root, const std::string& setting,
                     const std::vector<std::string>& of_operator) {
  if (root.IsExecutable(setting)) return setting;
  if (setting != config::Cdi().hook_path) return "";
  std::vector<std::string> directories(std::begin(kHookDirectories), std::end(kHookDirectories));
  directories.insert(directories.end(), of_operator.begin(), of_operator.end());
  for (const std::string& directory : directories) {
    for (const char* name : {"nvidia-ctk", "nvidia-cdi-hook"}) {
      if (std::string path = JoinPath(directory, name); root.IsExecutable(path)) return path;
    }
  }
  return "";
}

void ReadRoots(const config::Common& common, const std::optional<os::HostFs>& node,
               NodeFacts& facts) {
  if (facts.platform != inventory::Platform::kNvml) return;
  constexpr std::string_view kControl = "/dev/nvidiactl";
  const os::HostFs driver(common.driver_root_ctr_path);
  const std::string driver_root = CleanPath(common.driver_root);
  const std::string dev_root = CleanPath(common.dev_root);
  if (!node) {
    // We see at least the driver root itself.
    if (dev_root != driver_root || !driver.IsDirectory("/")) return;
    if (driver.Device(kControl).ok()) {
      facts.has_dev_root = Fact::kYes;
    } else if (dev_root != "/" && !driver::HasDeviceNodes(driver) && nvml::HasDriver(driver)) {
      facts.has_dev_root = Fact::kNo;
      facts.found_dev_root = "/";
    }
    return;
  }
  const DriverRoot root(*node);
  const auto files = root.Locate(driver_root);
  facts.has_driver_root = FactOf(
      files && (IsSameDirectory(*files, driver.root()) || nvml::HasDriver(os::HostFs(*files))));
  if (facts.has_driver_root == Fact::kNo) {
    facts.found_driver_root =
        nvml::FindDriverDirectory(*node, os::HostFs(common.host_root)).value_or("");
  }
  // If it is nowhere, no setting helps, and DeviceNodeMissing says so.
  const auto has_nodes = [&](const std::string& directory) {
    const auto real = root.Locate(directory);
    return real && os::HostFs(*real).Device(kControl).ok();
  };
  if (has_nodes(dev_root)) {
    facts.has_dev_root = Fact::kYes;
    return;
  }
  for (const std::string& other : {std::string("/"), driver_root}) {
    if (!has_nodes(other)) continue;
    facts.has_dev_root = Fact::kNo;
    facts.found_dev_root = other;
  }
}

void ReadInjection(const config::Common& common, const std::optional<os::HostFs>& node,
                   std::string_view mounts, NodeFacts& facts) {
  const std::filesystem::path of_host[] = {common.driver_root_ctr_path, common.host_root,
                                           node ? node->root().string() : SupposedNodeRoot(common)};
  facts.injected_library = driver::InjectedLibrary(mounts, of_host);
  if (facts.injected_library.empty()) {
    if (driver::RunsInContainer(os::HostFs(common.host_root))) facts.injected = Fact::kNo;
    return;
  }
  facts.injected = Fact::kYes;
}

bool HasOnlyInjectedDriver(const config::Common& common, const NodeFacts& facts) {
  // The name of libcuda is known only if the driver root has NVML.
  if (facts.injected != Fact::kYes || !facts.libcuda.empty()) return false;
  // The search is slow, and matters only if the variable does not reach all pods.
  return (facts.toolkit.accepts_variable == Fact::kNo || facts.toolkit.knows_only_all ||
          facts.runtime.nvidia_is_default == Fact::kNo) &&
         !nvml::HasDriver(os::HostFs(common.driver_root_ctr_path));
}

void ReadCgroups(const os::HostFs& host, const std::optional<os::HostFs>& node, NodeFacts& facts) {
  // A container may see only the controllers of its own cgroup.
  constexpr std::string_view kFile = "/sys/fs/cgroup/cgroup.controllers";
  const auto controllers = (node && node->Exists(kFile) ? *node : host).Read(kFile);
  if (controllers.ok()) facts.cgroup_controllers = *controllers;
  facts.driver_avoids_dmem =
      facts.runtime.uses_crun &&
      host.Read("/proc/driver/nvidia/params").value_or("").contains("RmMemacctMode=1");
}

}  // namespace

bool LimitsTimeSlicedShares(const config::Settings& settings) {
  const auto has_limit = [](const config::Sharing& sharing) {
    return sharing.strategy == config::SharingStrategy::kTimeSlicing &&
           std::ranges::any_of(sharing.resources, [](const config::SharedResource& each) {
             return each.memory_limit.has_value();
           });
  };
  return has_limit(settings.sharing) || std::ranges::any_of(settings.sharing.fallback, has_limit);
}

bool MayLimitMemory(const config::Settings& settings) {
  return settings.dra.memory_shares || LimitsTimeSlicedShares(settings);
}

std::vector<std::string> PossibleNodeRoots(const config::Common& common) {
  std::vector<std::string> roots = {SupposedNodeRoot(common)};
  nvml::AppendOnce(roots, common.host_root);
  if (common.host_root == "/") nvml::AppendOnce(roots, "/host");  // in the GPU Operator's pod
  if (std::ranges::count(roots, "/") > 0 && driver::RunsInContainer(os::HostFs(common.host_root))) {
    std::erase(roots, "/");
  }
  return roots;
}

// Only the socket of a runtime proves it. --host-root, for example, needs only /proc and /sys.
std::optional<os::HostFs> FindNodeRoot(const config::Common& common) {
  for (const std::string& each : PossibleNodeRoots(common)) {
    os::HostFs files(each);
    if (HasRuntimeSocket(DriverRoot(files))) return files;
  }
  return std::nullopt;
}

std::string ToolkitVersion(const config::Common& common) {
  constexpr std::string_view kLibrary = "libnvidia-container.so.";
  const std::string root = SupposedNodeRoot(common);
  for (const char* directory :
       {"local/nvidia/toolkit", "lib/x86_64-linux-gnu", "lib/aarch64-linux-gnu", "lib64"}) {
    const std::string link = fmt::format("{}/usr/{}/{}1", root, directory, kLibrary);
    std::error_code missing;
    const std::string name = std::filesystem::read_symlink(link, missing).filename();
    if (name.starts_with(kLibrary)) return name.substr(kLibrary.size());
  }
  return "";
}

void NodeFactsReader::ReadLibcuda(const config::Common& common, NodeFacts& facts) {
  if (facts.platform != inventory::Platform::kNvml) return;
  const os::HostFs files(common.driver_root_ctr_path);
  const DriverRoot root(files);
  const bool is_known = libraries_ && libraries_->root == common.driver_root_ctr_path &&
                        root.IsFile(libraries_->nvml) && root.IsFile(libraries_->cuda);
  if (!is_known) {
    libraries_.reset();
    nvml::DriverSearch search(root);
    const std::string nvml = search.Library(nvml::kNvmlLibrary).value_or("");
    const std::string version = nvml::VersionInName(nvml);
    if (version.empty()) return;
    facts.libcuda = fmt::format("libcuda.so.{}", version);
    const std::vector<std::string> found = search.Libraries(facts.libcuda);
    if (found.empty()) {
      // A container has only the files that NVIDIA's runtime has chosen for it.
      if (files.root() != "/" || facts.injected != Fact::kYes) facts.has_libcuda = Fact::kNo;
      return;
    }
    libraries_ = {.root = common.driver_root_ctr_path, .nvml = nvml, .cuda = found.front()};
  }
  facts.has_libcuda = Fact::kYes;
  facts.libcuda = BaseName(libraries_->cuda);
}

NodeFacts NodeFactsReader::Read(const config::Settings& settings, inventory::Platform platform,
                                const ContainerRuntime& runtime) {
  const config::Common& common = settings.common;
  const std::string mounts = driver::ReadOwnMounts(os::HostFs(common.host_root));
  std::optional<os::HostFs> node = FindNodeRoot(common);
  if (node) node_root_ = node->root();
  if (!node && !node_root_.empty()) node.emplace(node_root_);
  // Without the proof, a file that is there still counts, but one that is missing does not.
  const os::HostFs files = node.value_or(os::HostFs(SupposedNodeRoot(common)));
  const DriverRoot root(files);
  const Fact missing = node ? Fact::kNo : Fact::kUnseen;

  NodeFacts facts{.platform = platform,
                  .sees_node = node.has_value(),
                  .lacks_runtime = !node && !driver::RunsInContainer(os::HostFs(common.host_root)),
                  .runtime = runtime,
                  .dev = ReadDevView(common, mounts)};
  facts.reads_cdi_directory = ReadsDirectory(root, facts.runtime, settings.cdi.spec_dir);

  const std::vector<std::string> of_operator = OperatorToolkits(settings, runtime);
  toolkit_ = ReadToolkitSettings(root, runtime, of_operator, toolkit_);
  Toolkit& toolkit = facts.toolkit = toolkit_;
  const std::string& named = facts.runtime.nvidia_program;
  const bool has_runtime =
      (!named.empty() && root.IsFile(named)) ||
      nvml::DriverSearch(root).Program("nvidia-container-runtime", of_operator);
  toolkit.has_runtime = has_runtime ? Fact::kYes : missing;
  const std::string hook = FindHook(root, settings.cdi.hook_path, of_operator);
  toolkit.has_hook = hook.empty() ? missing : Fact::kYes;
  toolkit.hook_path = hook.empty() ? settings.cdi.hook_path : hook;
  if (!hook.empty()) toolkit.hook = hook_program_.Read(root, hook);
  // The hook runs the node's program. A system with NVIDIA's packages in /usr/bin always has it.
  toolkit.hook_lacks_ldconfig = toolkit.hook_path != settings.cdi.hook_path &&
                                ParentPath(hook) != "/usr/bin" && !root.IsFile("/sbin/ldconfig");
  toolkit.is_legacy = IsLegacy(common, facts);
  // Whatever the mode of NVIDIA's runtime is, the OCI hook defaults to legacy.
  if (runtime.has_oci_hook && toolkit.is_legacy == Fact::kNo) toolkit.is_legacy = Fact::kUnseen;

  // Claims keep their limits when the setting is turned off.
  if (MayLimitMemory(settings) || persistence_.was_asked()) {
    facts.persistent_gpus = persistence_.Ask({os::HostFs(common.driver_root_ctr_path), files},
                                             os::HostFs(common.host_root));
  }
  ReadRoots(common, node, facts);
  ReadInjection(common, node, mounts, facts);
  ReadLibcuda(common, facts);
  facts.has_only_injected_driver = HasOnlyInjectedDriver(common, facts);
  ReadCgroups(os::HostFs(common.host_root), node, facts);
  return facts;
}

}  // namespace ndp::cdi
