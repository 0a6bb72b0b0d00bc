#include "labels/labels.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <unistd.h>

#include <algorithm>
#include <set>
#include <string_view>
#include <utility>

#include "base/ids.h"
#include "base/text.h"
#include "inventory/expected_gpus.h"
#include "labels/vgpu.h"
#include "labels/without_nvml.h"

namespace ndp::labels {
namespace {

using config::MigStrategy;
using inventory::Gpu;

constexpr std::size_t kMaxLength = 63;  // of a label's value, and of its name without the prefix

bool IsAlphanumeric(char c) {
  return (c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z');
}

// Without the characters that labels cannot have; blanks become "-".
std::string Sanitise(std::string_view text) {
  std::string out;
  bool blank = false;
  for (const char c : text) {
    blank = blank || c == ' ';
    if (!IsAlphanumeric(c) && c != '-' && c != '_' && c != '.') continue;
    if (std::exchange(blank, false) && !out.empty()) out += '-';
    out += c;
  }
  return out;
}

// A valid value. If it is too long, the text is shortened, not the suffix.
std::string Value(std::string_view text, std::string_view suffix = "") {
  std::string value = Sanitise(text);
  value.erase(value.begin(), std::ranges::find_if(value, IsAlphanumeric));
  value.resize(std::min(value.size(), kMaxLength - std::min(kMaxLength, suffix.size())));
  while (!value.empty() && !IsAlphanumeric(value.back())) value.pop_back();
  if (value.empty()) value = "unknown";
  return value.append(suffix);
}

// "gpu-A100-SXM4-40GB", for the labels of one model.
std::string ModelPrefix(std::string_view model) {
  constexpr std::string_view kVendor = "NVIDIA-";
  constexpr std::string_view kLongestEnd = ".sharing-strategy";
  std::string name = Value(model);
  if (name.starts_with(kVendor)) name.erase(0, kVendor.size());
  return ("gpu-" + name).substr(0, kMaxLength - kLongestEnd.size());
}

std::string_view FamilyOfCapability(std::pair<int, int> capability) {
  const auto [major, minor] = capability;
  switch (major) {
    case 1:
      return "tesla";
    case 2:
      return "fermi";
    case 3:
      return "kepler";
    case 5:
      return "maxwell";
    case 6:
      return "pascal";
    case 7:
      return minor < 5 ? "volta" : "turing";
    case 8:
      return minor < 9 ? "ampere" : "ada-lovelace";
    case 9:
      return "hopper";
    case 10:
    case 11:
    case 12:
      return "blackwell";
    case 13:
      return "rubin";
    default:
      return "undefined";
  }
}

// The driver's answer comes first, because Rubin's capability 10.7 looks like one of Blackwell.
std::string_view Family(std::optional<unsigned> architecture, std::pair<int, int> capability) {
  // By NVML's number.
  constexpr std::string_view kNames[] = {"",          "",       "kepler", "maxwell",      "pascal",
                                         "volta",     "turing", "ampere", "ada-lovelace", "hopper",
                                         "blackwell", "",       "",       "rubin"};
  const unsigned number = architecture.value_or(0);
  const bool known = number < std::size(kNames) && !kNames[number].empty();
  return known ? kNames[number] : FamilyOfCapability(capability);
}

// "<cluster UUID>.<clique>"; empty if the GPU is not attached to a fabric.
std::string Clique(const Gpu& gpu) {
  if (!inventory::InFabric(gpu.fabric) || gpu.fabric->cluster_uuid == nvml::Fabric().cluster_uuid) {
    return "";
  }
  std::string uuid = fmt::format("{:02x}", fmt::join(gpu.fabric->cluster_uuid, ""));
  for (const std::size_t at : {20U, 16U, 12U, 8U}) uuid.insert(at, "-");
  return fmt::format("{}.{}", uuid, gpu.fabric->clique);
}

// A device that is offered, and how.
struct Offer {
  const resources::Resource* resource = nullptr;
  const resources::Device* device = nullptr;  // null: not offered
  int replicas() const { return device == nullptr ? 0 : device->replicas; }
};

using Gpus = std::vector<const Gpu*>;
constexpr std::string_view kMixed = "mixed";

// A GPU that does not tell its name is not another model.
std::string CommonModel(const Gpus& gpus) {
  std::set<std::string> names;
  for (const Gpu* gpu : gpus) {
    if (gpu->name) names.insert(*gpu->name);
  }
  return names.size() > 1 ? std::string(kMixed) : names.empty() ? "" : *names.begin();
}

class Labeller {
 public:
  Labeller(const inventory::MachineState& machine, const config::Settings& settings,
           const resources::Resources& offered, const HostFacts& host)
      : machine_(machine), settings_(settings), offered_(offered), host_(host) {
    for (const Gpu& gpu : machine.gpus) {
      if (gpu.excluded.empty()) gpus_.push_back(&gpu);
    }
  }

  Labels Run() {
    AddVgpu();
    if (gpus_.empty()) return std::move(labels_);
    Set("gpu.machine", Value(host_.machine_type));
    Set("gpu.mode", Mode());
    AddVersions();
    AddModels();
    const bool any_mig = std::ranges::any_of(
        gpus_, [this](const Gpu* gpu) { return WasScanned(machine_, *gpu) && gpu->mig_enabled(); });
    Set("mig.capable",
        std::ranges::any_of(gpus_, [](const Gpu* gpu) { return gpu->mig_mode.has_value(); }));
    Set("mps.capable", UsesMps());
    const MigStrategy strategy = settings_.common.mig_strategy;
    if (strategy == MigStrategy::kSingle) {
      Set("mig.strategy", "single");
      if (any_mig) AddSingleMig();
    } else if (strategy == MigStrategy::kMixed) {
      Set("mig.strategy", "mixed");
      for (const auto& [profile, offers] : MigDevices()) {
        AddMigDevices("mig-" + profile, profile, offers);
      }
    }
    std::set<std::string> cliques;
    for (const Gpu* gpu : gpus_) cliques.insert(Clique(*gpu));
    cliques.erase("");
    if (cliques.size() == 1) Set("gpu.clique", *cliques.begin());
    return std::move(labels_);
  }

 private:
  void Set(std::string_view name, const auto& value) {
    labels_[fmt::format("nvidia.com/{}", name)] = fmt::format("{}", value);
  }
  void Set(std::string_view prefix, std::string_view name, const auto& value) {
    Set(fmt::format("{}.{}", prefix, name), value);
  }

  bool vfio() const {
    return settings_.common.device_discovery_strategy == config::DiscoveryStrategy::kVfio;
  }

  // NVIDIA's chart runs MPS on nodes with this label.
  bool UsesMps() const {
    return std::ranges::any_of(offered_.resources, [](const resources::Resource& resource) {
      return std::ranges::any_of(resource.devices,
                                 [](const auto& device) { return device.mps.has_value(); });
    });
  }

  void AddVgpu() {
    bool present = false;
    for (const PciDevice& device : host_.pci_devices) {
      if (device.config.size() < 256) return;  // we cannot know
      const auto vgpu = FindVgpuHost(device.config);
      if (!vgpu) continue;
      present = true;
      if (vgpu->driver_version.empty()) continue;
      Set("vgpu.host-driver-version", Value(vgpu->driver_version));
      Set("vgpu.host-driver-branch", Value(vgpu->driver_branch));
    }
    Set("vgpu.present", present);
  }

  // A GPU has one of two PCI classes, and some can switch between them.
  std::string_view Mode() const {
    std::set<std::uint64_t> classes;
    for (const Gpu* gpu : gpus_) {
      if (!gpu->present) continue;  // it has left the PCI bus
      const auto at = std::ranges::find(host_.pci_devices, gpu->pci_bus_id, &PciDevice::address);
      classes.insert(at == host_.pci_devices.end() ? 0 : at->pci_class);
    }
    if (classes == std::set<std::uint64_t>{kGraphicsClass}) return "graphics";
    if (classes == std::set<std::uint64_t>{kComputeClass}) return "compute";
    return "unknown";
  }

  // Some have two names, an old one and a new one.
  void AddVersions() {
    if (const std::string& version = machine_.driver.driver_version; !version.empty()) {
      std::vector<std::string_view> parts = Split(version, '.');
      parts.resize(3);
      Set("cuda.driver-version.full", version);
      Set("cuda.driver-version.major", parts[0]);
      Set("cuda.driver-version.minor", parts[1]);
      Set("cuda.driver-version.revision", parts[2]);
      Set("cuda.driver.major", parts[0]);
      Set("cuda.driver.minor", parts[1]);
      Set("cuda.driver.rev", parts[2]);
    }
    if (const int version = machine_.driver.cuda_version; version != 0 || vfio()) {
      const int major = version / 1000;
      const int minor = version % 1000 / 10;
      Set("cuda.runtime-version.full", fmt::format("{}.{}", major, minor));
      Set("cuda.runtime-version.major", major);
      Set("cuda.runtime-version.minor", minor);
      Set("cuda.runtime.major", major);
      Set("cuda.runtime.minor", minor);
    }
  }

  // `gpu.…` describes what a pod gets. Each model also has labels of its own, on every node, so
  // that a selector does not depend on what else a node has.
  void AddModels() {
    const Gpus handed_out = HandedOut();
    std::map<std::string, Gpus> models;
    for (const Gpu* gpu : gpus_) models[gpu->model()].push_back(gpu);
    std::size_t count = 0;  // as with NVIDIA, also of those in MIG mode
    for (const auto& [model, gpus] : models) {
      AddGpus(ModelPrefix(model), gpus, gpus.size());
      if (std::ranges::count(handed_out, model, &Gpu::model) > 0) count += gpus.size();
    }
    AddGpus("gpu", handed_out, count);
    // Released admission policies refuse all labels if one has a new form of name, also after a
    // rollback. And `kubectl ndp` would take gpu-whole.count for a model.
    Set("mig-disabled.count", std::ranges::count(gpus_, false, &Gpu::mig_enabled));
  }

  // The GPUs of nvidia.com/gpu. If all have other names, those of the resource with the most whole
  // GPUs; if there is none, all.
  Gpus HandedOut() const {
    Gpus most;
    for (const resources::Resource& resource : offered_.resources) {
      const bool usual = resource.name == "nvidia.com/gpu";
      Gpus gpus;
      for (const Gpu* gpu : gpus_) {
        const auto is_on_it = [&](const resources::Device& device) {
          return IsOn(device, *gpu) && (usual || !device.mig());
        };
        if (std::ranges::any_of(resource.devices, is_on_it)) gpus.push_back(gpu);
      }
      if (usual && !gpus.empty()) return gpus;
      if (gpus.size() > most.size()) most = std::move(gpus);
    }
    return most.empty() ? gpus_ : most;
  }

  // If the GPUs differ, no label promises more than each of them has.
  void AddGpus(std::string_view prefix, const Gpus& gpus, std::size_t count) {
    Offer most_shared;
    std::set<std::uint64_t> sizes;
    std::set<std::pair<int, int>> capabilities;
    std::set<std::string_view> families;
    for (const Gpu* gpu : gpus) {
      const Offer offer = gpu->mig_enabled() ? Offer() : OfferOf(*gpu);
      if (offer.replicas() > most_shared.replicas()) most_shared = offer;
      if (gpu->memory_bytes.value_or(0) > 0) sizes.insert(gpu->memory_bytes.value_or(0));
      if (const auto capability = gpu->compute_capability) {
        capabilities.insert(*capability);
        families.insert(Family(gpu->architecture, *capability));
      }
    }
    AddDevices(prefix, CommonModel(gpus), "", count, most_shared);
    if (std::ranges::all_of(gpus, &Gpu::mig_enabled)) Set(prefix, "replicas", 0);
    // For vfio, NVIDIA's program writes bytes, and selectors depend on that.
    if (!sizes.empty()) Set(prefix, "memory", *sizes.begin() >> (vfio() ? 0 : 20));
    if (vfio()) Set(prefix, "family", "undefined");
    if (capabilities.empty()) return;
    const std::pair<int, int> lowest = *capabilities.begin();
    Set(prefix, "family", families.size() == 1 ? *families.begin() : kMixed);
    Set(prefix, "compute.major", lowest.first);
    Set(prefix, "compute.minor", lowest.second);
  }

  // What GPUs and MIG devices have in common.
  void AddDevices(std::string_view prefix, std::string_view model, std::string suffix,
                  std::size_t count, const Offer& offer) {
    const bool shared = offer.device != nullptr && offer.device->shared();
    // Without a name of its own, only this tells it from a device that is not shared.
    if (shared && std::ranges::any_of(settings_.sharing.resources, [&](const auto& entry) {
          return entry.name == offer.resource->name;
        })) {
      suffix += "-SHARED";
    }
    Set(prefix, "product", Value(model, suffix));
    Set(prefix, "count", count);
    Set(prefix, "replicas", shared ? offer.device->replicas : 1);
    Set(prefix, "sharing-strategy",
        !shared                                                    ? "none"
        : offer.resource->sharing == config::SharingStrategy::kMps ? "mps"
                                                                   : "time-slicing");
  }

  // On some systems one device stands for all GPUs.
  bool IsOn(const resources::Device& device, const Gpu& gpu) const {
    return IsAllGpus(device.uuid) || &GpuOf(device) == &gpu;
  }
  const Gpu& GpuOf(const resources::Device& device) const {
    return machine_.gpus[static_cast<std::size_t>(device.gpu)];
  }

  Offer OfferOf(const Gpu& gpu) const {
    for (const resources::Resource& resource : offered_.resources) {
      for (const resources::Device& device : resource.devices) {
        if (IsOn(device, gpu)) return {&resource, &device};
      }
    }
    return {};
  }

  // By profile, as labels have it: "1g.10gb.me".
  std::map<std::string, std::vector<Offer>> MigDevices() const {
    std::map<std::string, std::vector<Offer>> devices;
    for (const resources::Resource& resource : offered_.resources) {
      for (const resources::Device& device : resource.devices) {
        if (!device.mig()) continue;
        std::string profile = device.profile;
        std::ranges::replace(profile, '+', '.');
        devices[profile].push_back({&resource, &device});
      }
    }
    return devices;
  }

  // Instead of the GPUs, `gpu.…` describes the MIG devices. They must all be alike.
  void AddSingleMig() {
    if (offered_.single_profile) {
      std::string profile = *offered_.single_profile;
      if (profile.empty()) return;  // only whole GPUs are offered
      std::ranges::replace(profile, '+', '.');
      const auto devices = MigDevices();
      if (devices.contains(profile)) return AddMigDevices("gpu", profile, devices.at(profile));
    }
    const Gpu& gpu = **std::ranges::find_if(gpus_, &Gpu::mig_enabled);
    Set("gpu.product", Value(gpu.model(), "-MIG-INVALID"));
    Set("gpu.count", 0);
    Set("gpu.replicas", 0);
    Set("gpu.sharing-strategy", "");
    Set("gpu.memory", 0);
  }

  void AddMigDevices(std::string_view prefix, const std::string& profile,
                     const std::vector<Offer>& offers) {
    Gpus gpus;
    std::vector<nvml::MigAttributes> all;
    for (const Offer& offer : offers) {
      const Gpu& gpu = GpuOf(*offer.device);
      gpus.push_back(&gpu);
      const auto mig = std::ranges::find(gpu.mig, offer.device->uuid, &inventory::MigDevice::uuid);
      if (mig != gpu.mig.end() && mig->attributes) all.push_back(*mig->attributes);
    }
    AddDevices(prefix, CommonModel(gpus), "-MIG-" + profile, offers.size(),
               std::ranges::max(offers, {}, &Offer::replicas));
    if (all.empty()) return;
    // One profile has other sizes on another model.
    using Has = nvml::MigAttributes;
    Set(prefix, "memory", std::ranges::min(all, {}, &Has::memory_mib).memory_mib);
    constexpr std::pair<std::string_view, unsigned Has::*> kNumbers[] = {
        {"multiprocessors", &Has::multiprocessors},   {"slices.gi", &Has::gpu_instance_slices},
        {"slices.ci", &Has::compute_instance_slices}, {"engines.copy", &Has::copy_engines},
        {"engines.decoder", &Has::decoders},          {"engines.encoder", &Has::encoders},
        {"engines.jpeg", &Has::jpeg_engines},         {"engines.ofa", &Has::ofa_engines}};
    for (const auto& [name, field] : kNumbers)
      Set(prefix, name, std::ranges::min(all, {}, field).*field);
  }

  const inventory::MachineState& machine_;
  const config::Settings& settings_;
  const resources::Resources& offered_;
  const HostFacts& host_;
  Gpus gpus_;  // that the configuration does not exclude
  Labels labels_;
};

}  // namespace

std::vector<PciDevice> ReadPciDevices(const os::HostFs& host) {
  std::vector<PciDevice> devices;
  const std::string directory = "/sys/bus/pci/devices/";
  for (const std::string& address : host.List(directory).value_or({})) {
    const auto read = [&](std::string_view file) {
      return host.Read(fmt::format("{}{}/{}", directory, address, file)).value_or("");
    };
    if (Trim(read("vendor")) != "0x10de") continue;
    devices.push_back({.address = address,
                       .pci_class = ParseHex(Trim(read("class"))).value_or(0),
                       .config = read("config")});
  }
  return devices;
}

HostFacts ReadHostFacts(const config::Settings& settings) {
  const os::HostFs host(settings.common.host_root);
  const os::HostFs driver(settings.common.driver_root_ctr_path);
  constexpr std::string_view kRelease = "/etc/nv_tegra_release";
  const std::string chip = host.Read("/sys/devices/soc0/soc_id").value_or("");
  const auto memory = sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE);
  return {.machine_type = os::HostFs().Read(settings.gfd.machine_type_file).value_or(""),
          .pci_devices = ReadPciDevices(host),
          .tegra = {.chip = ParseUnsigned(Trim(chip)).value_or(0),
                    .release = driver.Read(kRelease).value_or(host.Read(kRelease).value_or("")),
                    .memory_bytes = static_cast<std::uint64_t>(memory)}};
}

Labels NodeLabels(const inventory::MachineState& machine, const config::Settings& settings,
                  const resources::Resources& offered, const HostFacts& host) {
  inventory::MachineState complete = machine;
  if (machine.platform == inventory::Platform::kTegra) CompleteTegra(host.tegra, complete);
  return Labeller(complete, settings, offered, host).Run();
}

}  // namespace ndp::labels
