#include "cdi/cuda_links.h"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <span>

#include "base/path.h"
#include "cdi/cuda_compat.h"
#include "cdi/hook_program.h"
#include "cdi/layout.h"
#include "driver/injection.h"
#include "nvml/driver_search.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "os/selinux.h"

namespace ndp::cdi {
namespace {

// Below /usr. Images have their own copies of these libraries, in "compat" or "stubs". The loader
// skips a link to a library that this driver does not have.
constexpr const char* kLinks[] = {"bin/nvidia-smi",
                                  "lib64/libcuda.so",
                                  "lib64/libcuda.so.1",
                                  "lib64/libcudadebugger.so.1",
                                  "lib64/libnvidia-ml.so.1",
                                  "lib64/libnvidia-nvvm.so.4",
                                  "lib64/libnvidia-nvvm70.so.4",
                                  "lib64/libnvidia-ptxjitcompiler.so.1"};

// Also mount points for pods that have a volume at one of them.
constexpr const char* kDirectories[] = {"bin", "lib", "lib64", "toolkit"};

// Every kubelet uses this path, whatever its --root-dir is.
constexpr std::string_view kHostPluginDirectory = "/var/lib/kubelet/device-plugins";

// It sorts after the hook's 00-compat-*.conf, and before the 00-cuda-compat.conf of images.
constexpr char kLoaderFile[] = "/etc/ld.so.conf.d/00-container-driver.conf";
constexpr char kProfileFile[] = "/etc/nvidia/nvidia-application-profiles-rc.d/20-ndp.conf";

struct GkeLayout {
  const char* mount_point;                    // of GKE's driver directory, in the container
  std::span<const std::string_view> omitted;  // files with these prefixes get no link
};
// In LD_LIBRARY_PATH, these would override the newer libcuda that a hook chooses.
constexpr std::string_view kChosenByHook[] = {"libcuda.so", "libcudadebugger.so", "libnvidia-nvvm",
                                              "libnvidia-ptxjitcompiler.so"};
// The mount points differ because containers with hooks see the first layout's links at
// kCachedLinks. There they must dangle, or GKE's NCCL would precede the image's in the cache.
constexpr GkeLayout kGkeWithoutHooks{.mount_point = "/usr/lib/ndp/gke"};
constexpr GkeLayout kGkeWithHooks{.mount_point = "/usr/lib/ndp/gke-cdi", .omitted = kChosenByHook};

// Paths are relative to the plugin directory. The Write functions return the path on the node.
class OwnFiles {
 public:
  explicit OwnFiles(const config::Settings& settings)
      : parent_(settings.plugin.socket_dir), host_(settings.common.host_root) {
    const bool contained = driver::RunsInContainer(host_);
    on_node_ = contained ? kHostPluginDirectory : settings.plugin.socket_dir;
  }

  // If `lib` is set, the directory lib is a link to it.
  Result<std::string> WriteLinks(std::string_view path, std::string_view lib = "") const {
    const std::filesystem::path directory = parent_ / path;
    for (const std::string_view name : kDirectories) {
      if (name == "lib" && !lib.empty()) continue;
      NDP_TRY(os::MakeDirectory(directory / name));
      NDP_TRY(os::LabelForContainers(host_, directory / name));
    }
    for (const char* name : kLinks) NDP_TRY(Link(JoinPath("/usr", name), directory / name));
    if (!lib.empty()) NDP_TRY(Link(std::string(lib), directory / "lib"));
    NDP_TRY(os::LabelForContainers(host_, directory));
    return JoinPath(on_node_, path);
  }

  Result<std::string> WriteFile(std::string_view path, std::string_view text) const {
    const std::filesystem::path file = parent_ / path;
    NDP_TRY(os::MakeDirectory(file.parent_path()));
    rmdir(file.c_str());  // a runtime makes a directory if the source of a mount is missing
    NDP_TRY(os::AtomicWriteFile(file, text));
    NDP_TRY(os::LabelForContainers(host_, file));
    return JoinPath(on_node_, path);
  }

  // Links the files of `driver` that the directory lacks, and removes links to deleted files.
  Result<std::string> WriteGkeLinks(std::string_view path, const os::HostFs& driver,
                                    const GkeLayout& layout) const {
    for (const char* name : kDirectories) {
      std::error_code missing;
      if (std::filesystem::is_symlink(parent_ / path / name, missing)) continue;
      NDP_TRY(Mirror(driver, name, layout, parent_ / path / name));
    }
    NDP_TRY(Mirror(driver, "/", layout, parent_ / path));
    return JoinPath(on_node_, path);
  }

 private:
  Status Mirror(const os::HostFs& driver, std::string_view source, const GkeLayout& layout,
                const std::filesystem::path& directory) const {
    NDP_TRY(os::MakeDirectory(directory));
    NDP_TRY(os::LabelForContainers(host_, directory));
    if (!driver.IsDirectory(source)) return {};
    NDP_TRY(const std::vector<std::string> wanted, driver.List(source));
    NDP_TRY(const std::vector<std::string> present, os::HostFs(directory).List("/"));
    const std::string mounted = JoinPath(layout.mount_point, source);
    for (const std::string& name : wanted) {
      const auto begins_name = [&name](std::string_view prefix) {
        return name.starts_with(prefix);
      };
      if (!std::ranges::binary_search(present, name) &&
          std::ranges::none_of(layout.omitted, begins_name)) {
        NDP_TRY(Link(JoinPath(mounted, name), directory / name));
      }
    }
    for (const std::string& name : present) {
      std::error_code ignored;  // a link that stays only dangles
      if (!std::ranges::binary_search(wanted, name) &&
          std::filesystem::read_symlink(directory / name, ignored) == JoinPath(mounted, name)) {
        std::filesystem::remove(directory / name, ignored);
      }
    }
    return {};
  }

  Status Link(const std::string& target, const std::filesystem::path& link) const {
    std::error_code missing;
    if (std::filesystem::read_symlink(link, missing) != target) {
      if (!missing) unlink(link.c_str());
      if (symlink(target.c_str(), link.c_str()) != 0 && errno != EEXIST) {
        return ErrnoError(errno, "create " + link.string());
      }
    }
    return os::LabelForContainers(host_, link);
  }

  std::filesystem::path parent_;
  os::HostFs host_;
  std::string on_node_;
};

std::string OwnMount(std::string_view purpose) {
  return fmt::format("{}/{}/{}", kOwnMountsDirectory, purpose, kCudaLinksDirectory);
}

Status AddLinksForCache(const OwnFiles& files, CudaLinks& links) {
  NDP_TRY(const std::string directory, files.WriteLinks(kCudaLinksDirectory));
  NDP_TRY(const std::string file, files.WriteFile(fmt::format("{}/ld.so.conf", kOwnMountsDirectory),
                                                  fmt::format("{}\n", kCachedLinks)));
  links.mounts = {{directory, std::string(ParentPath(kCachedLinks))}, {file, kLoaderFile}};
  return {};
}

Status AddLinksForPath(const OwnFiles& files, const config::Settings& settings,
                       const inventory::MachineState& machine, CudaLinks& links) {
  // The links do the job of this hook. Docker would refuse a pod with a volume at their path.
  if (settings.cdi.disabled_hooks.contains(kCacheHook) ||
      os::HostFs(settings.common.driver_root_ctr_path).Exists("/run/cri-dockerd.sock")) {
    return {};
  }
  NDP_TRY(const std::string plain, files.WriteLinks(kCudaLinksDirectory));
  links.mounts = {{plain, kImageDriverDirectory}};
  if (machine.gpus.empty()) return {};
  const std::string path = OwnMount("compat");
  const std::string_view compat = CompatDirectory(machine);
  if (!compat.empty() && !settings.cdi.disabled_hooks.contains(kCompatHook)) {
    // The whole directory, because that libcuda opens others by names with its own version. In
    // other images the link dangles, and the loader goes on to lib64.
    NDP_TRY(links.mounts.front().host_path, files.WriteLinks(path, compat));
  } else if (os::HostFs(settings.plugin.socket_dir).Exists(path)) {
    // Pods from before an update of the driver still mount it.
    NDP_TRY(files.WriteLinks(path, "lib64"));
  }
  return {};
}

Status AddGkeFiles(const OwnFiles& files, const config::Settings& settings, bool with_hooks,
                   CudaLinks& links) {
  // Existing links stay for running pods. Without the mount, they dangle in new ones.
  if (settings.cdi.features.contains(config::CdiFeature::kNoGkeFiles)) return {};
  const os::HostFs driver(settings.common.driver_root_ctr_path);
  // A whole root file system at the same path is not GKE's, and containers must not get its /dev.
  if (links.mounts.empty() || !nvml::IsGkeDriverDirectory(settings.common.driver_root) ||
      !driver.IsDirectory("/lib64") || driver.Exists("/dev")) {
    return {};
  }
  // The check of stored answers takes only a path with this slash for one in the driver root.
  links.mounts.push_back({CleanPath(settings.common.driver_root) + "/",
                          (with_hooks ? kGkeWithHooks : kGkeWithoutHooks).mount_point});
  if (with_hooks) {
    NDP_TRY(const std::string directory,
            files.WriteGkeLinks(OwnMount("gke"), driver, kGkeWithHooks));
    links.mounts.push_back({directory, kGkeLinksDirectory});
    return {};
  }
  for (const std::string& path : {std::string(kCudaLinksDirectory), OwnMount("compat")}) {
    if (!os::HostFs(settings.plugin.socket_dir).Exists(path)) continue;
    NDP_TRY(files.WriteGkeLinks(path, driver, kGkeWithoutHooks));
  }
  return {};
}

Status AddProfiles(const OwnFiles& files, const inventory::MachineState& machine,
                   CudaLinks& links) {
  constexpr unsigned kMaskBits = 64;
  for (const inventory::Gpu& gpu : machine.gpus) {
    const unsigned minor = gpu.minor.value_or(kMaskBits);
    if (minor >= kMaskBits || gpu.mig_enabled() || !IsValidName(gpu.uuid, /*of_device=*/true))
      continue;
    const std::string text = fmt::format(
        R"({{"profiles": [{{"name": "ndp", "settings": ["EGLVisibleDGPUDevices", {:#x}]}}], )"
        R"("rules": [{{"pattern": [], "profile": "ndp"}}]}})",
        1ULL << minor);
    NDP_TRY(const std::string file, files.WriteFile(OwnMount("profile-" + gpu.uuid), text));
    links.profiles[gpu.uuid] = {file, kProfileFile};
  }
  return {};
}

}  // namespace

CudaLinks ProvideCudaLinks(const config::Settings& settings, const CdiOptions& options,
                           const inventory::MachineState& machine) {
  CudaLinks links;
  if (!os::Identify(settings.plugin.socket_dir).ok()) return links;
  const OwnFiles files(settings);
  Status written = options.uses_hook(kCacheHook) ? AddLinksForCache(files, links)
                                                 : AddLinksForPath(files, settings, machine, links);
  if (written.ok() && !options.uses_hook(kProfileHook) &&
      !settings.cdi.disabled_hooks.contains(kProfileHook)) {
    written = AddProfiles(files, machine, links);
  }
  if (written.ok()) written = AddGkeFiles(files, settings, options.uses_hook(kCacheHook), links);
  if (!written.ok()) links.error = written.error().message();
  return links;
}

std::vector<Condition> CudaLinks::Warnings() const {
  if (error.empty()) return {};
  return {{.reason = Reason::kCudaLinksNotWritten,
           .message = "images built on nvidia/cuda may not find the driver: " + error,
           .next_step = "make the directory writable, and check the disk"}};
}

}  // namespace ndp::cdi
