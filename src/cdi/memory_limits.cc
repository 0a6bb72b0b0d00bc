#include "cdi/memory_limits.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"

namespace ndp::cdi {
namespace {

constexpr std::string_view kSharesMark = ".x";
constexpr unsigned kFirstDriverWithLimits = 615;
// Of one GPU in one container. Each number adds more than 1 KiB to the file for each GPU.
constexpr int kMostShares = 64;

// NVIDIA's hook takes the first NVIDIA_GPU_MEMORY_LIMIT in the container's bundle. The image or the
// pod can set that one, and it is the same for all GPUs. So we give the hook the container's state
// with another bundle, which has only our limit. Of two keys in the state, the last one counts.
// The request is the soft limit; an early version of the hook does nothing without it.
// Arguments: the limit in MiB, then the hook's command.
constexpr char kRunWithLimit[] = R"sh(set -e
mib=$1; shift
case $("$@" --help) in *NVIDIA_GPU_MEMORY_LIMIT*) ;; *)
echo "memoryLimit needs $1 from NVIDIA's container toolkit 1.20.1 or later" >&2; exit 1
esac
state=$(cat)
dir=$(mktemp -d /run/ndp-limit.XXXXXX)
trap 'rm -r "$dir"' EXIT
printf '{"process":{"env":["NVIDIA_GPU_MEMORY_%s=%s","NVIDIA_GPU_MEMORY_%s=%s"]}}' \
REQUEST "$mib" LIMIT "$mib" >"$dir/config.json"
printf '%s,"bundle":"%s"}' "${state%\}*}" "$dir" | "$@")sh";

Hook NvidiasLimitsHook(const CdiOptions& options, const std::string& uuid) {
  Hook hook = MakeHook(options, kMemoryLimitsHook,
                       {"--driver-root", options.driver_root, "--gpu-id", uuid});
  hook.in_host_namespace = true;
  return hook;
}

Hook WithLimit(const Hook& nvidias, std::uint64_t mib) {
  Hook hook{.path = kHostShell,
            .args = {"sh", "-c", kRunWithLimit, "ndp", fmt::to_string(mib), nvidias.path},
            .in_host_namespace = true};
  hook.args.insert(hook.args.end(), nvidias.args.begin() + 1, nvidias.args.end());
  return hook;
}

struct Obstacle {
  std::string why, next_step;
};

std::vector<Obstacle> NodeObstacles(const config::Settings& settings,
                                    const inventory::MachineState& machine,
                                    const std::optional<HookProgram>& program) {
  if (machine.platform != inventory::Platform::kNvml) {
    return {{.why = fmt::format("platform {} has no memory limits",
                                inventory::PlatformName(machine.platform)),
             .next_step = "remove memoryLimit for this node"}};
  }
  std::vector<Obstacle> found;
  const std::string& driver = machine.driver.driver_version;
  if (ParseUnsigned(driver.substr(0, driver.find('.'))).value_or(0) < kFirstDriverWithLimits) {
    found.push_back({fmt::format("driver {} has no memory limits", driver),
                     fmt::format("install driver {} or later", kFirstDriverWithLimits)});
  }
  if (!os::HostFs(settings.common.host_root).Exists("/sys/fs/cgroup/cgroup.controllers")) {
    found.push_back({"/sys/fs/cgroup is not cgroup v2", "boot the node with cgroup v2 only"});
  }
  // Another strategy beside CDI would hand out the GPU even if its entry is missing.
  if (settings.plugin.uses_non_cdi()) {
    found.push_back({"a device list strategy without CDI is in use",
                     "set deviceListStrategy to cdi-cri or cdi-annotations only"});
  }
  const config::Cdi& cdi = settings.cdi;
  if (cdi.disabled_hooks.contains("all") || cdi.disabled_hooks.contains(kMemoryLimitsHook)) {
    found.push_back(
        {fmt::format("the hook {} is disabled", kMemoryLimitsHook), "change --cdi-disable-hooks"});
  }
  // If we cannot see the program, kRunWithLimit checks it when a container starts.
  if (program && program->lacks.contains(kMemoryLimitsHook)) {
    found.push_back({fmt::format("{} lacks the hook {}", cdi.hook_path, kMemoryLimitsHook),
                     "install NVIDIA's container toolkit 1.20.1 or later"});
  }
  if (program && !program->host_has_shell) {
    found.push_back({fmt::format("the node has no {}", kHostShell), "use MPS or MIG on this node"});
  }
  return found;
}

std::vector<std::uint64_t> LimitsByShares(const resources::Resource& resource,
                                          const resources::Device& device,
                                          const inventory::Gpu* gpu) {
  const int most = resource.fail_requests_greater_than_one ? 1 : kMostShares;
  // The driver refuses a limit above the GPU's memory.
  const std::uint64_t all =
      (gpu != nullptr ? gpu->memory_bytes : std::nullopt).value_or(UINT64_MAX) >> 20;
  std::vector<std::uint64_t> limits;
  for (int shares = 1; shares <= std::min(device.replicas, most); ++shares) {
    limits.push_back(std::min(all, device.share_limit_mib * static_cast<unsigned>(shares)));
  }
  return limits;
}

}  // namespace

std::string SharesEntry(std::string_view uuid, std::size_t shares) {
  return fmt::format("{}{}{}", uuid, kSharesMark, shares);
}

std::string_view WithoutShares(std::string_view entry) {
  return entry.substr(0, entry.find(kSharesMark));
}

MemoryLimits PlanMemoryLimits(const config::Settings& settings,
                              const inventory::MachineState& machine,
                              const resources::Resources& offered,
                              const std::optional<HookProgram>& program,
                              std::vector<Condition>& conditions) {
  MemoryLimits limits;
  for (const resources::Resource& resource : offered.resources) {
    MemoryLimits wanted;
    bool has_mig = false;
    for (const resources::Device& device : resource.devices) {
      if (device.share_limit_mib == 0) continue;
      const inventory::Gpu* gpu = machine.FindUuid(device.gpu_uuid);
      if (device.mig() || (gpu != nullptr && gpu->mig_enabled())) {
        has_mig = true;
      } else {
        wanted[device.uuid] = LimitsByShares(resource, device, gpu);
      }
    }
    std::vector<Obstacle> obstacles;
    if (!wanted.empty()) obstacles = NodeObstacles(settings, machine, program);
    if (obstacles.empty()) limits.merge(wanted);
    if (has_mig) {
      obstacles.push_back({"the driver cannot limit shares of MIG devices",
                           "use smaller MIG devices, and remove their memoryLimit"});
    }
    if (obstacles.empty()) continue;
    std::vector<std::string> whys, steps;
    for (const Obstacle& obstacle : obstacles) {
      whys.push_back(obstacle.why);
      steps.push_back(obstacle.next_step);
    }
    conditions.push_back({.target = {.resource = resource.name},
                          .reason = Reason::kMemoryLimitNotEnforced,
                          .message = fmt::format("shares of {} get no memory limit: {}",
                                                 resource.name, Join(whys, "; ")),
                          .next_step = Join(steps, "; ")});
  }
  return limits;
}

void CheckMemoryLimits(const config::Settings& settings, const inventory::MachineState& machine,
                       resources::Resources& offered) {
  std::optional<HookProgram> program;
  if (settings.plugin.uses_cdi()) {
    program = HookProgramReader().Read(OptionsFrom(settings),
                                       os::HostFs(settings.common.driver_root_ctr_path),
                                       os::HostFs(settings.common.host_root));
  }
  PlanMemoryLimits(settings, machine, offered, program, offered.conditions);
}

void AddMemoryLimitsHook(const Discovery& discovery, const std::string& uuid, Edits& edits) {
  if (!discovery.options().uses_hook(kMemoryLimitsHook)) return;
  edits.hooks.push_back(NvidiasLimitsHook(discovery.options(), uuid));
}

void AddSharesEntries(const Discovery& discovery, std::vector<Device>& devices) {
  for (const auto& [uuid, limits] : discovery.options().memory_limits) {
    const auto gpu = std::ranges::find(devices, uuid, &Device::id);
    if (gpu == devices.end()) continue;
    const Hook nvidias = NvidiasLimitsHook(discovery.options(), uuid);
    Device plain = *gpu;
    std::erase(plain.edits.hooks, nvidias);  // it would obey the container's variables
    for (std::size_t shares = 1; shares <= limits.size(); ++shares) {
      Device& entry = devices.emplace_back(plain);
      entry.name = entry.id = SharesEntry(uuid, shares);
      entry.edits.hooks.push_back(WithLimit(nvidias, limits[shares - 1]));
    }
  }
}

}  // namespace ndp::cdi
