#include "cdi/driver_files.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>

#include "base/text.h"

namespace ndp::cdi {
namespace {

using Paths = std::vector<std::string>;

constexpr std::string_view kAllocator = "libnvidia-allocator.so";
constexpr std::string_view kVulkanProducer = "libnvidia-vulkan-producer.so";
constexpr std::string_view kGlxServer = "libglxserver_nvidia.so";

// The path of `name` in the first directory that has it; empty if none has.
std::string FindFirst(const Discovery& discovery, const Paths& directories, std::string_view name) {
  for (const std::string& directory : directories) {
    std::string path = JoinPath(directory, name);
    if (discovery.driver().IsFile(path)) return path;
  }
  return "";
}

// Where the kernel looks for firmware (Documentation/driver-api/firmware/fw_search_path.rst).
Paths FirmwareDirectories(const Discovery& discovery) {
  Paths directories;
  const auto custom = discovery.host().Read("/sys/module/firmware_class/parameters/path");
  if (custom.ok()) {
    const std::string_view directory = Trim(*custom);
    if (!directory.empty() && IsPrintablePath(directory)) directories.emplace_back(directory);
  } else if (custom.error().code() != Code::kNotFound) {
    discovery.Warn(fmt::format("read the kernel's firmware path: {}", custom.error().message()));
  }
  for (const std::string_view base : {"/lib/firmware/updates", "/lib/firmware"}) {
    const std::string& release = discovery.options().environment.kernel_release;
    if (!release.empty()) directories.push_back(JoinPath(base, release));
    directories.emplace_back(base);
  }
  return directories;
}

// The container gets them in the usual places, wherever the host has them.
void AddConfigFiles(const Discovery& discovery, Edits& edits) {
  Paths directories = discovery.options().environment.data_dirs;
  directories.insert(directories.begin(), "/etc");
  const auto add = [&](std::string_view place, std::string_view name) {
    const std::string path = FindFirst(discovery, directories, name);
    if (!path.empty()) AddMount(discovery, path, edits, JoinPath(place, name));
  };
  for (const std::string_view name :
       {"glvnd/egl_vendor.d/10_nvidia.json", "egl/egl_external_platform.d/15_nvidia_gbm.json",
        "egl/egl_external_platform.d/10_nvidia_wayland.json",
        "egl/egl_external_platform.d/09_nvidia_wayland2.json",
        "egl/egl_external_platform.d/20_nvidia_xcb.json",
        "egl/egl_external_platform.d/20_nvidia_xlib.json", "nvidia/nvoptix.bin",
        "X11/xorg.conf.d/10-nvidia.conf", "X11/xorg.conf.d/nvidia-drm-outputclass.conf"}) {
    add("/usr/share", name);
  }
  add("/etc", "OpenCL/vendors/nvidia.icd");
  // Vulkan's files are always below /etc in the container.
  directories.emplace_back("/");  // GKE's driver root
  for (const std::string_view name :
       {"vulkan/icd.d/nvidia_icd.json", "vulkan/icd.d/nvidia_layers.json",
        "vulkan/implicit_layer.d/nvidia_layers.json",
#if defined(__aarch64__)
        "vulkan/icd.d/nvidia_icd.aarch64.json"
#else
        "vulkan/icd.d/nvidia_icd.x86_64.json"
#endif
       }) {
    add("/etc", name);
  }
}

Paths XorgDirectories(const Paths& library_directories) {
  Paths directories;
  const auto add = [&directories](std::string_view base) {
    for (const std::string_view modules :
         {"modules/drivers", "modules/extensions", "modules/updates/drivers",
          "modules/updates/extensions"}) {
      directories.push_back(JoinPath(base, modules));
    }
  };
  // NVIDIA's order: the usual directories come before those of a second library directory.
  for (const std::string& directory : library_directories) {
    directories.push_back(JoinPath(directory, "nvidia/xorg"));
    add(JoinPath(directory, "xorg"));
    for (const std::string_view base :
         {"/usr/lib/xorg", "/usr/lib64/xorg", "/usr/X11R6/lib", "/usr/X11R6/lib64"}) {
      add(base);
    }
  }
  return directories;
}

// In NVIDIA's order, each once.
Paths GraphicsLibraries(const Discovery& discovery, DriverSearch& search,
                        const DriverLibraries& driver) {
  Paths files;
  // The EGL libraries have versions of their own.
  for (const std::string& pattern :
       {std::string("libnvidia-egl-gbm.so.*.*"), std::string("libnvidia-egl-wayland.so.*.*"),
        std::string("libnvidia-egl-wayland2.so.*.*"), std::string("libnvidia-egl-xcb.so.*.*"),
        std::string("libnvidia-egl-xlib.so.*.*"), fmt::format("{}.{}", kAllocator, driver.version),
        fmt::format("{}.{}", kVulkanProducer, driver.version)}) {
    for (std::string& file : search.OptionalLibraries(pattern)) {
      AppendOnce(files, std::move(file));
    }
  }
  const Paths directories = XorgDirectories(driver.directories);
  for (const std::string& name :
       {std::string("nvidia_drv.so"), fmt::format("{}.{}", kGlxServer, driver.version)}) {
    std::string path = FindFirst(discovery, directories, name);
    if (!path.empty()) AppendOnce(files, std::move(path));
  }
  return files;
}

}  // namespace

void AddSockets(const Discovery& discovery, Edits& edits) {
  if (discovery.options().has(config::CdiFeature::kDisableIpcDiscoverer)) return;
  for (const std::string_view name :
       {"nvidia-persistenced/socket", "nvidia-fabricmanager/socket"}) {
    const std::string path = FindFirst(discovery, {"/run", "/var/run"}, name);
    if (!path.empty()) edits.mounts.push_back({HostPath(discovery, path), path, /*socket=*/true});
  }
}

void AddFirmware(const Discovery& discovery, std::string_view driver_version, Edits& edits) {
  for (const std::string& directory : FirmwareDirectories(discovery)) {
    for (const std::string_view pattern : {"gsp*.bin", "ucodes*.bin"}) {
      for (const std::string& file : discovery.driver().Glob(
               fmt::format("{}/nvidia/{}/{}", directory, driver_version, pattern))) {
        AddMount(discovery, file, edits);
      }
    }
  }
}

void AddPrograms(const Discovery& discovery, Edits& edits) {
  const Paths& own_path = discovery.options().environment.path;
  const DriverSearch search(discovery.driver());
  for (const std::string_view program :
       {"nvidia-smi", "nvidia-debugdump", "nvidia-persistenced", "nvidia-cuda-mps-control",
        "nvidia-cuda-mps-server", "nvidia-imex", "nvidia-imex-ctl", "nvidia-xconfig"}) {
    const auto path = search.Program(program, own_path);
    if (!path) continue;
    const std::string_view directory = ParentPath(*path);
    const bool on_path = nvml::IsOnDefaultPath(directory) ||
                         std::ranges::find(own_path, directory, CleanPath) != own_path.end();
    AddMount(discovery, *path, edits, on_path ? *path : JoinPath("/usr/bin", program));
  }
}

std::vector<std::string> AddGraphics(const Discovery& discovery, DriverSearch& search,
                                     const DriverLibraries& driver, Edits& edits) {
  Paths links;
  for (const std::string& file : GraphicsLibraries(discovery, search, driver)) {
    const std::string_view name = BaseName(file);
    const auto is = [&](std::string_view library) {
      return name == fmt::format("{}.{}", library, driver.version);
    };
    if (is(kAllocator)) {
      // It is mounted with the driver's libraries. GBM needs it under another name too.
      links.push_back(SymlinkArg("../libnvidia-allocator.so.1",
                                 JoinPath(ParentPath(file), "gbm/nvidia-drm_gbm.so")));
      continue;
    }
    AddMount(discovery, file, edits);
    // Programs open these two without a version.
    for (const std::string_view library : {kVulkanProducer, kGlxServer}) {
      if (is(library)) links.push_back(SymlinkArg(name, JoinPath(ParentPath(file), library)));
    }
  }
  AddConfigFiles(discovery, edits);
  return links;
}

}  // namespace ndp::cdi
