#include "mps/spec.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>

namespace ndp::mps {

bool Spec::HasGpusOf(const Spec& other) const {
  return volta == other.volta && whole_node == other.whole_node &&
         std::ranges::equal(gpus, other.gpus, {}, &SpecGpu::uuid, &SpecGpu::uuid);
}

const SpecGpu* Spec::Find(std::string_view uuid) const {
  const auto found = std::ranges::find(gpus, uuid, &SpecGpu::uuid);
  return found != gpus.end() ? &*found : nullptr;
}

bool Spec::TakeLimitsOf(const Spec& other) {
  const Spec before = *this;
  percent = other.percent;
  for (SpecGpu& gpu : gpus) {
    if (const SpecGpu* same = other.Find(gpu.uuid)) gpu = *same;
  }
  return *this != before;
}

std::vector<Spec> SpecsOf(const inventory::MachineState& machine, std::size_t expected_gpus,
                          const resources::Resources& resources) {
  std::vector<Spec> specs;
  for (const resources::Resource& resource : resources.resources) {
    Spec spec{.resource = resource.name};
    for (const resources::Device& device : resource.devices) {
      const inventory::Gpu* gpu = machine.FindUuid(device.uuid);
      if (!device.mps || gpu == nullptr) continue;
      // If a container can have several shares, each gets its own limits (see Allocate), and these
      // can only be lower than the daemon's.
      const int shares = resource.fail_requests_greater_than_one ? 1 : device.replicas;
      std::uint64_t memory = device.mps->memory_mib * static_cast<unsigned>(shares);
      if (gpu->memory_bytes) memory = std::min(memory, *gpu->memory_bytes >> 20);
      spec.gpus.push_back({.uuid = gpu->uuid, .pci_bus_id = gpu->pci_bus_id, .memory_mib = memory});
      spec.percent = std::min(100, device.mps->percent * shares);
      spec.volta = spec.volta && !gpu->before_volta();
    }
    spec.whole_node =
        spec.gpus.size() == expected_gpus && machine.unreadable.empty() && machine.unlisted.empty();
    if (!spec.gpus.empty()) specs.push_back(std::move(spec));
  }
  return specs;
}

std::vector<std::string> EnvironmentOf(const Spec& spec, const std::string& directory) {
  std::vector<std::string> uuids;
  std::vector<std::string> limits;
  for (const SpecGpu& gpu : spec.gpus) {
    if (gpu.memory_mib > 0) limits.push_back(fmt::format("{}={}M", uuids.size(), gpu.memory_mib));
    uuids.push_back(gpu.uuid);
  }
  std::vector<std::string> environment = {
      fmt::format("CUDA_MPS_PIPE_DIRECTORY={}/pipe", directory),
      fmt::format("CUDA_MPS_LOG_DIRECTORY={}/log", directory),
      // CUDA ends a list at the first GPU that it cannot use. Without a list, it skips only that
      // GPU, but would put the fastest GPU first.
      spec.whole_node ? "CUDA_DEVICE_ORDER=PCI_BUS_ID"
                      : fmt::format("CUDA_VISIBLE_DEVICES={}", fmt::join(uuids, ",")),
      fmt::format("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE={}", spec.percent)};
  if (!limits.empty()) {
    environment.push_back(
        fmt::format("CUDA_MPS_PINNED_DEVICE_MEM_LIMIT={}", fmt::join(limits, ",")));
  }
  return environment;
}

}  // namespace ndp::mps
