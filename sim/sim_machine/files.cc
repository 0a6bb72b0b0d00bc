#include "sim_machine/files.h"

#include <elf.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstring>
#include <fstream>
#include <sstream>

#include "base/text.h"
#include "os/file.h"
#include "sim_machine/usr_local.h"
#include "sim_state/mig.h"

namespace ndp::sim {
namespace {

namespace fs = std::filesystem;
using Kind = File::Kind;

constexpr unsigned kVideo = 44;  // groups of Debian
constexpr unsigned kRender = 109;

struct Library {
  std::string_view name;
  int version = -1;       // of the SONAME; -1: the SONAME is the file's name
  bool dev_link = false;  // there is also a link without any version
};
constexpr Library kLibraries[] = {{"libcuda", 1, true},
                                  {"libcudadebugger", 1},
                                  {"libnvcuvid", 1, true},
                                  {"libnvidia-allocator", 1, true},
                                  {"libnvidia-cfg", 1, true},
                                  {"libnvidia-eglcore"},
                                  {"libnvidia-encode", 1, true},
                                  {"libnvidia-fbc", 1, true},
                                  {"libnvidia-glcore"},
                                  {"libnvidia-glsi"},
                                  {"libnvidia-glvkspirv"},
                                  {"libnvidia-gpucomp"},
                                  {"libnvidia-ngx", 1},
                                  {"libnvidia-nvvm", 4, true},
                                  {"libnvidia-opencl", 1},
                                  {"libnvidia-opticalflow", 1, true},
                                  {"libnvidia-pkcs11-openssl3"},
                                  {"libnvidia-ptxjitcompiler", 1, true},
                                  {"libnvidia-rtcore"},
                                  {"libnvidia-tls"},
                                  {"libnvoptix", 1},
                                  {"libEGL_nvidia", 0},
                                  {"libGLESv1_CM_nvidia", 1},
                                  {"libGLESv2_nvidia", 2},
                                  {"libGLX_nvidia", 0},
                                  {"vdpau/libvdpau_nvidia", 1}};

constexpr std::pair<std::string_view, std::string_view> kConfiguration[] = {
    {"etc/OpenCL/vendors/nvidia.icd", "libnvidia-opencl.so.1\n"},
    {"usr/share/vulkan/icd.d/nvidia_icd.json",
     R"({"ICD": {"library_path": "libGLX_nvidia.so.0", "api_version": "1.4.303"}})"},
    {"usr/share/vulkan/implicit_layer.d/nvidia_layers.json", "{}"},
    {"usr/share/glvnd/egl_vendor.d/10_nvidia.json",
     R"({"ICD": {"library_path": "libEGL_nvidia.so.0"}})"},
    {"usr/share/egl/egl_external_platform.d/10_nvidia_wayland.json",
     R"({"ICD": {"library_path": "libnvidia-egl-wayland.so.1"}})"},
    {"usr/share/egl/egl_external_platform.d/15_nvidia_gbm.json",
     R"({"ICD": {"library_path": "libnvidia-egl-gbm.so.1"}})"},
    {"usr/share/nvidia/nvoptix.bin", "simulated\n"}};

// With -i or -r, it looks for its machine and lets ndp-sim do the work.
constexpr std::string_view kNvidiaSmi = R"sh(#!/bin/sh
[ "$1" = -i ] || [ "$1" = -r ] || {{ echo "nvidia-smi {} (simulated by ndp-sim)"; exit; }}
root=$(readlink -f "$0")
until [ -z "$root" ] || [ -d "$root/.ndp-sim" ]; do root=${{root%/*}}; done
unset LD_LIBRARY_PATH  # it may lead to an older libstdc++ than that of the compiler
exec "$root/.ndp-sim/ndp-sim" nvidia-smi "$root/.." "$@"
)sh";

constexpr std::string_view kPrograms[] = {"nvidia-debugdump", "nvidia-persistenced",
                                          "nvidia-cuda-mps-server", "nvidia-imex",
                                          "nvidia-imex-ctl"};

#if defined(__aarch64__)
constexpr char kLibraryDirectory[] = "usr/lib/aarch64-linux-gnu";
constexpr Elf64_Half kElfMachine = EM_AARCH64;
#else
constexpr char kLibraryDirectory[] = "usr/lib/x86_64-linux-gnu";
constexpr Elf64_Half kElfMachine = EM_X86_64;
#endif

// A shared object that holds only its SONAME. The loader, ldconfig and readers of ELF sections
// accept it. Its addresses are offsets in the file.
struct Image {
  Elf64_Ehdr header;
  Elf64_Phdr segments[3];
  Elf64_Sym symbol;
  Elf64_Word hash[4];
  Elf64_Dyn dynamic[7];
  char section_names[40];
  char names[64];          // an empty one and the SONAME
  Elf64_Shdr sections[5];  // last, as linkers do it: a truncated file has none
};
constexpr char kSectionNames[40] = "\0.dynstr\0.dynsym\0.dynamic\0.shstrtab";

}  // namespace

std::string SharedObject(std::string_view soname) {
  constexpr auto kNames = offsetof(Image, names);
  constexpr auto kSymbol = offsetof(Image, symbol);
  constexpr auto kDynamic = offsetof(Image, dynamic);
  constexpr auto kDynamicSize = sizeof(Image::dynamic);
  constexpr auto kSectionNamesAt = offsetof(Image, section_names);
  Image image = {
      .header = {{ELFMAG0, ELFMAG1, ELFMAG2, ELFMAG3, ELFCLASS64, ELFDATA2LSB, EV_CURRENT},
                 ET_DYN,
                 kElfMachine,
                 EV_CURRENT,
                 0,
                 offsetof(Image, segments),
                 offsetof(Image, sections),
                 0,
                 sizeof(Elf64_Ehdr),
                 sizeof(Elf64_Phdr),
                 3,
                 sizeof(Elf64_Shdr),
                 5,
                 4},
      // The loader writes into the dynamic section. 64 KiB is the largest page size in use.
      .segments = {{PT_LOAD, PF_R | PF_W, 0, 0, 0, sizeof(Image), sizeof(Image), 0x10000},
                   {PT_DYNAMIC, PF_R | PF_W, kDynamic, kDynamic, kDynamic, kDynamicSize,
                    kDynamicSize, 8},
                   // Without it the stack must be executable, which dlopen of glibc 2.41 refuses.
                   {PT_GNU_STACK, PF_R | PF_W, 0, 0, 0, 0, 0, 16}},
      .hash = {1, 1, 0, 0},  // one empty bucket and one empty chain
      .dynamic = {{DT_SONAME, {1}},
                  {DT_HASH, {offsetof(Image, hash)}},
                  {DT_STRTAB, {kNames}},
                  {DT_SYMTAB, {kSymbol}},
                  {DT_STRSZ, {sizeof(Image::names)}},
                  {DT_SYMENT, {sizeof(Elf64_Sym)}},
                  {DT_NULL, {0}}},
      .sections = {{},
                   {1, SHT_STRTAB, SHF_ALLOC, kNames, kNames, sizeof(Image::names), 0, 0, 1, 0},
                   {9, SHT_DYNSYM, SHF_ALLOC, kSymbol, kSymbol, sizeof(Elf64_Sym), 1, 1, 8,
                    sizeof(Elf64_Sym)},
                   {17, SHT_DYNAMIC, SHF_ALLOC | SHF_WRITE, kDynamic, kDynamic, kDynamicSize, 1, 0,
                    8, sizeof(Elf64_Dyn)},
                   {26, SHT_STRTAB, 0, 0, kSectionNamesAt, sizeof kSectionNames, 0, 0, 1, 0}}};
  std::ranges::copy(kSectionNames, image.section_names);
  soname.copy(image.names + 1, sizeof image.names - 2);
  return {reinterpret_cast<const char*>(&image), sizeof image};
}

// In the format that nvml/ld_cache.cc reads.
std::string LoaderCache(std::string_view libraries) {
  constexpr std::size_t kHeader = 48, kEntry = 24;
  constexpr std::size_t kElf64 = 0x0303;
  const auto word = [](std::size_t value) {
    const auto number = static_cast<std::uint32_t>(value);
    return std::string(reinterpret_cast<const char*>(&number), sizeof number);
  };
  std::vector<std::string_view> paths = Split(libraries, '\n');
  std::erase(paths, "");
  std::string cache = "glibc-ld.so.cache1.1" + word(paths.size());
  cache.resize(kHeader);
  std::string names;
  for (const std::string_view path : paths) {
    const std::size_t at = kHeader + paths.size() * kEntry + names.size();
    cache += word(kElf64) + word(at + path.rfind('/') + 1) + word(at) + std::string(12, '\0');
    names.append(path).push_back('\0');
  }
  return cache + names;
}

namespace {

File Text(std::string text, unsigned mode = 0444) {
  return {.text = std::move(text), .mode = mode};
}
File LinkTo(std::string target) { return {.kind = Kind::kLink, .text = std::move(target)}; }
File SharedObjectFile(std::string_view soname) { return Text(SharedObject(soname), 0755); }

void AddDevice(Files& files, const std::string& root, const std::string& path, unsigned major,
               unsigned minor, unsigned mode = 0666, unsigned group = 0) {
  files[root + path] = {
      .kind = Kind::kDevice, .mode = mode, .major = major, .minor = minor, .group = group};
  files[root + "dev.list"].text +=
      fmt::format("/{} c {} {} {:04o} {}\n", path, major, minor, mode, group);
}

void AddPackage(Files& files, const Machine& machine, const std::string& root) {
  const bool is_flat = machine.gke || machine.usr_local;
  const std::string version = machine.driver_version;
  const std::string libraries = root + (is_flat ? "lib64" : kLibraryDirectory) + "/";
  for (const Library& library : kLibraries) {
    const std::string path = libraries + std::string(library.name);
    const std::string name = path.substr(path.rfind('/') + 1);
    const std::string file = fmt::format("{}.so.{}", name, version);
    if (library.version < 0) {
      files[fmt::format("{}.so.{}", path, version)] = SharedObjectFile(file);
      continue;
    }
    const std::string soname = fmt::format("{}.so.{}", name, library.version);
    files[fmt::format("{}.so.{}", path, version)] = SharedObjectFile(soname);
    files[fmt::format("{}.so.{}", path, library.version)] = LinkTo(file);
    if (library.dev_link) files[path + ".so"] = LinkTo(soname);
  }
  for (const auto& [name, more] : {std::pair("libnvidia-egl-gbm.so.1", ".1.2"),
                                   std::pair("libnvidia-egl-wayland.so.1", ".1.18")}) {
    files[libraries + name + more] = SharedObjectFile(name);
    files[libraries + name] = LinkTo(std::string(name) + more);
  }
  files[libraries + "gbm/nvidia-drm_gbm.so"] = LinkTo("../libnvidia-allocator.so.1");

  files[libraries + "libcuda.so." + version] = {.kind = Kind::kCuda, .mode = 0755};
  File& nvml = files[libraries + "libnvidia-ml.so." + version];
  nvml = {.kind = Kind::kLibrary, .mode = 0755};
  for (unsigned i = 0; i < machine.rule_count; ++i) {
    const Rule& rule = machine.rules[i];
    if (rule.kind == Rule::Kind::kMissing && rule.function >= 0 && rule.slot < 0) {
      nvml.text += std::string(kFunctions[static_cast<unsigned>(rule.function)]) + " ";
    }
  }
  files[libraries + "libnvidia-ml.so.1"] = LinkTo("libnvidia-ml.so." + version);
  files[libraries + "libnvidia-ml.so"] = LinkTo("libnvidia-ml.so.1");

  for (const auto& [path, text] : kConfiguration) {
    constexpr std::string_view kShare = "usr/share/";  // GKE has what is in it at the top
    const bool at_top = is_flat && path.starts_with(kShare);
    files[root + std::string(at_top ? path.substr(kShare.size()) : path)] = Text(std::string(text));
  }
  for (const std::string_view name : kPrograms) {
    files[fmt::format("{}{}/{}", root, is_flat ? "bin" : "usr/bin", name)] = Text(
        fmt::format("#!/bin/sh\necho \"{} {} (simulated by ndp-sim)\"\n", name, version), 0755);
  }
  files[fmt::format("{}{}/nvidia-smi", root, is_flat ? "bin" : "usr/bin")] =
      Text(fmt::format(kNvidiaSmi, version), 0755);
  std::error_code ignored;
  files[".ndp-sim/ndp-sim"] = LinkTo(fs::read_symlink("/proc/self/exe", ignored).string());
  files[fmt::format("{}{}/nvidia-cuda-mps-control", root, is_flat ? "bin" : "usr/bin")] = {
      .kind = Kind::kMpsControl, .mode = 0755};
  for (const char* name : {"gsp_ga10x.bin", "gsp_tu10x.bin"}) {
    files[fmt::format("{}{}/nvidia/{}/{}", root, is_flat ? "firmware" : "lib/firmware", version,
                      name)] = Text("simulated\n");
  }
  files[root + "run/nvidia-persistenced/socket"] = {.kind = Kind::kSocket};
}

// /proc/driver and /sys/module
void AddModule(Files& files, const Machine& machine) {
  files["proc/driver/nvidia/version"] = Text(
      fmt::format("NVRM version: NVIDIA UNIX x86_64 Kernel Module  {}\n", machine.driver_version));
  // The kernel makes a new directory whenever the module is loaded.
  files["sys/module/nvidia"] = {.kind = Kind::kDirectory,
                                .text = std::to_string(machine.driver_loads)};
  if (machine.nvlink_disabled) files["proc/driver/nvidia/params"] = Text("NvLinkDisable: 1\n");
  for (const Link& link : machine.links[0]) {
    if (link.end != kLinkToSwitch) continue;
    files["proc/driver/nvidia-nvswitch/devices/" + PciId(link.remote)] = {.kind = Kind::kDirectory};
  }
  std::string minors = "config 1\nmonitor 2\n";
  for (unsigned i = 0; i < machine.gpu_count; ++i) {
    const unsigned slot = machine.order[i];
    const Gpu& gpu = machine.gpus[slot];
    files[fmt::format("proc/driver/nvidia/gpus/{}/information", PciId(gpu.pci))] = Text(
        fmt::format("Model: \t\t {}\nGPU UUID: \t {}\nBus Location: \t {}\nDevice Minor: \t {}\n",
                    gpu.name, gpu.uuid, PciId(gpu.pci), slot));
    if (!gpu.has_mig()) continue;
    for (unsigned gi = 0; gi < 15; ++gi) {
      minors += fmt::format("gpu{}/gi{}/access {}\n", slot, gi, InstanceMinor(slot, gi));
      for (unsigned ci = 0; ci < 8; ++ci) {
        minors += fmt::format("gpu{}/gi{}/ci{}/access {}\n", slot, gi, ci,
                              InstanceMinor(slot, gi) + 1 + ci);
      }
    }
    for (const MigDevice& mig : gpu.mig) {
      if (!mig.used) continue;
      const std::string directory =
          fmt::format("proc/driver/nvidia/capabilities/gpu{}/mig/gi{}", slot, mig.gpu_instance);
      const unsigned minor = InstanceMinor(slot, mig.gpu_instance);
      files[directory + "/access"] = Text(fmt::format("DeviceFileMinor: {}\n", minor));
      files[fmt::format("{}/ci{}/access", directory, mig.compute_instance)] =
          Text(fmt::format("DeviceFileMinor: {}\n", minor + 1 + mig.compute_instance));
    }
  }
  files["proc/driver/nvidia-caps/mig-minors"] = Text(minors);
}

void AddDrmDevices(Files& files, const Gpu& gpu, unsigned slot, const std::string& root) {
  const unsigned card = slot + 1;  // card 0 is the management controller's
  const unsigned render = slot + 128;
  AddDevice(files, root, fmt::format("dev/dri/card{}", card), 226, card, 0660, kVideo);
  AddDevice(files, root, fmt::format("dev/dri/renderD{}", render), 226, render, 0660, kRender);
  const std::string link = fmt::format("{}dev/dri/by-path/pci-{}-", root, PciId(gpu.pci));
  files[link + "card"] = LinkTo(fmt::format("../card{}", card));
  files[link + "render"] = LinkTo(fmt::format("../renderD{}", render));
}

void AddDriverDevices(Files& files, const Machine& machine, const std::string& root) {
  AddDevice(files, root, "dev/nvidiactl", 195, 255);
  const bool has_display_modules = !machine.usr_local;
  if (has_display_modules) AddDevice(files, root, "dev/nvidia-modeset", 195, 254);
  AddDevice(files, root, "dev/nvidia-uvm", 508, 0);
  AddDevice(files, root, "dev/nvidia-uvm-tools", 508, 1);
  AddDevice(files, root, "dev/nvidia-caps/nvidia-cap1", 236, 1, 0400);
  AddDevice(files, root, "dev/nvidia-caps/nvidia-cap2", 236, 2, 0444);
  for (unsigned i = 0; i < machine.imex_channels; ++i) {
    AddDevice(files, root, fmt::format("dev/nvidia-caps-imex-channels/channel{}", i), 237, i);
  }
  for (unsigned i = 0; i < machine.gpu_count; ++i) {
    const unsigned slot = machine.order[i];
    const Gpu& gpu = machine.gpus[slot];
    AddDevice(files, root, fmt::format("dev/nvidia{}", slot), 195, slot);
    if (has_display_modules) AddDrmDevices(files, gpu, slot, root);
    for (const MigDevice& mig : gpu.mig) {
      if (!mig.used) continue;
      const unsigned minor = InstanceMinor(slot, mig.gpu_instance);
      std::vector<unsigned> minors = {minor + 1 + mig.compute_instance};
      if (mig.compute_instance == 0) minors.push_back(minor);
      for (const unsigned cap : minors) {
        AddDevice(files, root, fmt::format("dev/nvidia-caps/nvidia-cap{}", cap), 236, cap, 0444);
      }
    }
  }
}

void AddPciDevice(Files& files, const Machine& machine, unsigned slot) {
  const Gpu& gpu = machine.gpus[slot];
  std::string directory = "sys/bus/pci/devices/" + PciId(gpu.pci);
  // Only here the entry is a link, as on a real node: a mount of its directory would break that.
  if (gpu.port_lanes != 0) {
    const std::string port = fmt::format("devices/pci0000:00/0000:00:{:02x}.0/", slot);
    files["sys/" + port + "max_link_width"] = Text(fmt::format("{}\n", gpu.port_lanes));
    files[directory] = LinkTo("../../../" + port + PciId(gpu.pci));
    directory = "sys/" + port + PciId(gpu.pci);
  }
  const auto add = [&](const char* name, const auto& value) {
    files[directory + "/" + name] = Text(fmt::format("{}\n", value), 0644);
  };
  const auto id = [](unsigned number) { return fmt::format("{:#06x}", number & 0xFFFFU); };
  add("vendor", id(gpu.pci_id));
  add("device", id(gpu.pci_id >> 16U));
  add("subsystem_vendor", id(gpu.pci_subsystem_id));
  add("subsystem_device", id(gpu.pci_subsystem_id >> 16U));
  add("class", "0x030200");
  add("resource", "0x0 0x0 0x0");
  add("numa_node", gpu.numa_node);
  files[directory + "/config"] = Text(std::string(256, '\0'), 0644);  // without capabilities
  if (machine.driver_loaded) files[directory + "/driver"] = LinkTo("../../drivers/nvidia");

  const Gpu::Number highest = gpu.architecture >= kHopper ? 5 : gpu.architecture >= kAmpere ? 4 : 3;
  const auto speed = [&](Gpu::Number generation) {
    constexpr const char* kSpeeds[] = {"2.5", "5.0", "8.0", "16.0", "32.0"};
    const bool lower = generation > 0 && generation < highest;
    return fmt::format("{} GT/s PCIe", kSpeeds[(lower ? generation : highest) - 1]);
  };
  add("current_link_speed", speed(gpu.pcie_generation));
  add("max_link_speed", speed(highest));
  add("current_link_width", gpu.pcie_lanes);
  add("max_link_width", 16);
  if (machine.usr_local) return;  // it has no nvidia-drm
  files[fmt::format("{}/drm/card{}", directory, slot + 1)] = {.kind = Kind::kDirectory};
  files[fmt::format("{}/drm/renderD{}", directory, slot + 128)] = {.kind = Kind::kDirectory};
}

void AddTegra(Files& files) {
  files["etc/nv_tegra_release"] = Text("# R36 (release), REVISION: 4.0, BOARD: generic\n");
  files["sys/devices/soc0/family"] = Text("Tegra\n");
  files["sys/devices/soc0/soc_id"] = Text("35\n");
  const std::string libraries = "usr/lib/aarch64-linux-gnu/";
  files[libraries + "nvidia/libcuda.so.1.1"] = SharedObjectFile("libcuda.so.1");
  files[libraries + "nvidia/libcuda.so.1"] = LinkTo("libcuda.so.1.1");
  files[libraries + "nvidia/libnvrm_gpu.so"] = SharedObjectFile("libnvrm_gpu.so");
  files[libraries + "libcuda.so"] = LinkTo("nvidia/libcuda.so.1");
  files["usr/share/glvnd/egl_vendor.d/10_nvidia.json"] = Text("{}\n");
  const std::string csv = "etc/nvidia-container-runtime/host-files-for-container.d/";
  files[csv + "devices.csv"] =
      Text("dev, /dev/nvhost-ctrl-gpu\ndev, /dev/nvhost-gpu\ndev, /dev/nvmap\n");
  files[csv + "drivers.csv"] =
      Text(fmt::format("lib, /{0}nvidia/libcuda.so.1.1\nlib, /{0}nvidia/libnvrm_gpu.so\n"
                       "sym, /{0}nvidia/libcuda.so.1\nsym, /{0}libcuda.so\n"
                       "dir, /usr/share/glvnd/egl_vendor.d\n",
                       libraries));
  AddDevice(files, "", "dev/nvhost-ctrl-gpu", 505, 1, 0660, kVideo);
  AddDevice(files, "", "dev/nvhost-gpu", 505, 0, 0660, kVideo);
  AddDevice(files, "", "dev/nvmap", 10, 60, 0660, kVideo);
}

void AddWsl(Files& files) {
  files["usr/lib/wsl/lib/libdxcore.so"] = SharedObjectFile("libdxcore.so");
  const std::string store = "usr/lib/wsl/drivers/nv_dispi.inf_amd64_0a1b2c3d4e5f6071/";
  for (const char* name : {"libcuda.so.1.1", "libcuda_loader.so", "libnvidia-ptxjitcompiler.so.1",
                           "libnvidia-ml.so.1", "libnvidia-ml_loader.so", "libnvdxgdmal.so.1"}) {
    files[store + name] = SharedObjectFile(name);
  }
  files[store + "nvcubins.bin"] = Text("simulated\n");
  files[store + "nvidia-smi"] = Text("#!/bin/sh\necho nvidia-smi\n", 0755);
  AddDevice(files, "", "dev/dxg", 10, 125);
}

// A file of the simulator beside this program, or where `make install` puts it.
Result<std::string> OwnFile(const std::string& name) {
  std::error_code error;
  const fs::path directory = fs::read_symlink("/proc/self/exe", error).parent_path();
  std::ifstream file(directory / name, std::ios::binary);
  if (!file) file.open(directory / "../lib/ndp-sim" / name, std::ios::binary);
  if (!file) {
    return Error(Code::kNotFound,
                 fmt::format("no {} in {} or ../lib/ndp-sim", name, directory.string()));
  }
  // Not byte by byte, which is very slow with sanitizers.
  std::ostringstream content;
  content << file.rdbuf();
  return std::move(content).str();
}

// A function is hidden by a change of its name's first letter: dlsym then does not find it.
Result<std::string> NvmlLibrary(std::string_view hidden) {
  NDP_TRY(std::string image, OwnFile("libnvidia-ml.so.1"));
  for (const std::string_view name : Split(hidden, ' ')) {
    const std::string text = '\0' + std::string(name) + '\0';
    for (auto at = name.empty() ? std::string::npos : image.find(text); at != std::string::npos;
         at = image.find(text, at)) {
      image[at + 1] = '-';
    }
  }
  return image;
}

// The section with the names that dlsym reads, in one of the simulator's own libraries.
Elf64_Shdr SymbolNames(const std::string& image) {
  Elf64_Ehdr header{};
  std::memcpy(&header, image.data(), std::min(sizeof header, image.size()));
  const auto section = [&](std::size_t index) {
    Elf64_Shdr found{};
    const std::size_t at = header.e_shoff + index * sizeof found;
    if (at + sizeof found <= image.size()) std::memcpy(&found, &image[at], sizeof found);
    return found;
  };
  for (std::size_t index = 0; index < header.e_shnum; ++index) {
    if (section(index).sh_type == SHT_DYNSYM) return section(section(index).sh_link);
  }
  return {};
}

// `kept` has a space before and after each name.
Result<std::string> ReplayLibrary(std::string_view kept) {
  NDP_TRY(std::string image, OwnFile("libnvml-replay.so"));
  constexpr std::string_view kStart("\0nvml", 5);
  // Elsewhere in the file, a compiler can keep a part of a name for a comparison.
  const Elf64_Shdr names = SymbolNames(image);
  for (auto at = image.find(kStart, names.sh_offset); at < names.sh_offset + names.sh_size;
       at = image.find(kStart, at + 1)) {
    if (!kept.contains(fmt::format(" {} ", &image[at + 1]))) image[at + 1] = '-';
  }
  return image;
}

Status MakeDevice(const fs::path& path, const File& file) {
  unlink(path.c_str());
  if (mknod(path.c_str(), S_IFCHR | file.mode, makedev(file.major, file.minor)) != 0) {
    if (errno == EPERM || errno == EACCES) return {};  // dev.list has it
    return ErrnoError(errno, "make node " + path.string());
  }
  // The umask has cut the mode.
  if ((chmod(path.c_str(), file.mode) != 0 || chown(path.c_str(), 0, file.group) != 0) &&
      errno != EPERM) {
    return ErrnoError(errno, "set the mode of " + path.string());
  }
  return {};
}

Status Write(const fs::path& path, const File& file) {
  NDP_TRY(os::MakeDirectory(path.parent_path()));
  const auto write = [&](std::string_view text) -> Status {
    NDP_TRY([[maybe_unused]] const bool written,
            os::AtomicWriteFile(path, text, {.mode = file.mode}));
    return {};
  };
  const fs::path fresh = path.string() + ".new";
  std::error_code error;
  switch (file.kind) {
    case Kind::kText:
      return write(file.text);
    case Kind::kLink:
      fs::create_symlink(file.text, fresh, error);
      if (!error) fs::rename(fresh, path, error);
      break;
    case Kind::kDirectory:
      if (file.text.empty()) return os::MakeDirectory(path);
      // The new one is made first, so that its inode is another one.
      fs::create_directory(fresh, error);
      if (!error) fs::remove_all(path, error);
      if (!error) fs::rename(fresh, path, error);
      break;
    case Kind::kSocket:
      if (mknod(path.c_str(), S_IFSOCK | 0666, 0) != 0) return write("");
      break;
    case Kind::kDevice:
      return MakeDevice(path, file);
    case Kind::kCuda: {
      NDP_TRY(const std::string library, OwnFile("libcuda.so.1"));
      return write(library);
    }
    case Kind::kMpsControl: {
      NDP_TRY(const std::string program, OwnFile("nvidia-cuda-mps-control"));
      return write(program);
    }
    case Kind::kReplayLibrary: {
      NDP_TRY(const std::string library, ReplayLibrary(file.text));
      return write(library);
    }
    case Kind::kLibrary: {
      NDP_TRY(const std::string library, NvmlLibrary(file.text));
      return write(library);
    }
  }
  return error ? Status(ErrnoError(error.value(), "make " + path.string())) : Status();
}

}  // namespace

std::string PciId(const PciAddress& address) {
  return fmt::format("{:04x}:{:02x}:{:02x}.0", address.domain, address.bus, address.device);
}

std::string KernelLogPath(const Machine& machine) {
  return fs::path(machine.gke ? "" : machine.driver_root) / "dev/kmsg";
}

Files FilesOf(const Machine& machine) {
  Files files;
  files["proc/sys/kernel/random/boot_id"] = Text(std::string(machine.boot_id) + "\n");
  files["sys/fs/cgroup/cgroup.controllers"] = Text("cpuset cpu io memory pids dmem\n");
  files["sys/class/dmi/id/product_name"] = Text(std::string(machine.profile) + "\n");
  files["sys/module/firmware_class/parameters/path"] = Text("\n", 0644);
  // On WSL, the kernel module and the PCI devices are those of Windows.
  const bool is_wsl = machine.platform == Platform::kWsl;
  for (unsigned i = 0; i < machine.gpu_count; ++i) {
    const unsigned slot = machine.order[i];
    if (!is_wsl && machine.gpus[slot].on_pci_bus) AddPciDevice(files, machine, slot);
  }
  std::string root = machine.driver_root;
  if (!root.empty()) root += "/";
  const std::string dev_root = machine.gke ? "" : root;  // GKE's installer brings no /dev
  files[dev_root + "dev"] = {.kind = Kind::kDirectory};
  files[dev_root + "dev.list"] = Text("", 0644);
  files[KernelLogPath(machine)] = Text("", 0644);
  if (machine.driver_installed && machine.usr_local) {
    Files package;
    AddPackage(package, machine, "");
    InstallInUsrLocal(std::move(package), machine.driver_version, files);
  } else if (machine.driver_installed) {
    AddPackage(files, machine, root);
  }
  if (machine.driver_loaded && !is_wsl) {
    AddModule(files, machine);
    AddDriverDevices(files, machine, dev_root);
  }
  if (machine.platform == Platform::kTegra) AddTegra(files);
  if (is_wsl) AddWsl(files);
  return files;
}

Status ReplaceFiles(const fs::path& root, const Files& before, const Files& after) {
  std::error_code ignored;
  for (const auto& [name, file] : before) {
    if (after.contains(name)) continue;
    fs::path path = name;
    fs::remove_all(root / path, ignored);
    // The directories that were made for it go too, if they are empty.
    do {
      path = path.parent_path();
    } while (!path.empty() && !after.contains(path) && fs::remove(root / path, ignored));
  }
  // Device nodes last: a process that is woken by a new one finds everything else.
  for (const bool devices : {false, true}) {
    for (const auto& [name, file] : after) {
      const auto old = before.find(name);
      if ((file.kind == Kind::kDevice) != devices) continue;
      if (old == before.end() || old->second != file) NDP_TRY(Write(root / name, file));
    }
  }
  return {};
}

}  // namespace ndp::sim
