#include "mps/spec.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>

#include "base/text.h"

namespace ndp::mps {

bool Spec::HasGpusOf(const Spec& other) const {
  return multi_user == other.multi_user &&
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

std::vector<Spec> SpecsOf(const machine::MachineState& machine,
                          const resources::Resources& resources) {
  constexpr std::pair kVolta(7, 0);
  std::vector<Spec> specs;
  for (const resources::Resource& resource : resources.resources) {
    Spec spec{.resource = resource.name};
    for (const resources::Device& device : resource.devices) {
      const machine::Gpu* gpu = machine.FindUuid(device.uuid);
      if (!device.mps || gpu == nullptr) continue;
      // If a container can have several shares, each gets its own limits (see Allocate), and these
      // can only be lower than the daemon's.
      const int shares = resource.fail_requests_greater_than_one ? 1 : device.replicas;
      std::uint64_t memory = device.mps->memory_mib * static_cast<unsigned>(shares);
      if (gpu->memory_bytes) memory = std::min(memory, *gpu->memory_bytes >> 20);
      spec.gpus.push_back({.uuid = gpu->uuid, .pci_bus_id = gpu->pci_bus_id, .memory_mib = memory});
      spec.percent = std::min(100, device.mps->percent * shares);
      spec.multi_user = spec.multi_user && gpu->compute_capability.value_or(kVolta) >= kVolta;
    }
    if (!spec.gpus.empty()) specs.push_back(std::move(spec));
  }
  return specs;
}

std::vector<std::string> EnvironmentOf(const Spec& spec, const std::string& directory) {
  std::vector<std::string> uuids;
  std::vector<std::string> limits;
  for (const SpecGpu& gpu : spec.gpus) {
    uuids.push_back(gpu.uuid);
    if (gpu.memory_mib > 0) limits.push_back(fmt::format("{}={}M", gpu.uuid, gpu.memory_mib));
  }
  std::vector<std::string> environment = {
      fmt::format("CUDA_MPS_PIPE_DIRECTORY={}/pipe", directory),
      fmt::format("CUDA_MPS_LOG_DIRECTORY={}/log", directory),
      fmt::format("CUDA_VISIBLE_DEVICES={}", fmt::join(uuids, ",")),
      fmt::format("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE={}", spec.percent)};
  if (!limits.empty()) {
    environment.push_back(
        fmt::format("CUDA_MPS_PINNED_DEVICE_MEM_LIMIT={}", fmt::join(limits, ",")));
  }
  return environment;
}

std::string LimitCommands(const Spec& spec, const std::vector<std::string>& servers) {
  std::string commands = fmt::format("set_default_active_thread_percentage {}\n", spec.percent);
  for (const std::string& server : servers) {
    commands += fmt::format("set_active_thread_percentage {} {}\n", server, spec.percent);
  }
  for (const SpecGpu& gpu : spec.gpus) {
    if (gpu.memory_mib == 0) continue;
    commands +=
        fmt::format("set_default_device_pinned_mem_limit {} {}M\n", gpu.uuid, gpu.memory_mib);
    for (const std::string& server : servers) {
      commands +=
          fmt::format("set_device_pinned_mem_limit {} {} {}M\n", server, gpu.uuid, gpu.memory_mib);
    }
  }
  return commands;
}

std::string StatusCommands(const std::vector<std::string>& servers) {
  std::string commands;
  for (const std::string& server : servers) {
    commands += fmt::format("get_server_status {0}\nget_client_list {0}\n", server);
  }
  return commands;
}

Answer ParseAnswer(std::string_view text, const Spec& spec) {
  Answer answer{.clients = ParsePids(text)};
  for (const std::string_view raw : Split(text, '\n')) {
    const std::string line(Trim(raw));
    if (line.contains("FAULT")) answer.fault = true;
    // After `set_…_percentage` comes the value that counts now, such as "25.0", also if it is the
    // old one because the new one was refused.
    const bool percentage = line.contains('.') && std::atof(line.c_str()) > 0;
    if (percentage && static_cast<int>(std::atof(line.c_str())) != spec.percent) {
      answer.refused = fmt::format("the limit is {} % instead of {} %", line, spec.percent);
    }
    // Old drivers have no memory limits, and no get_server_status.
    if (line.starts_with("Unknown command") && line.contains("mem_limit")) answer.refused = line;
  }
  return answer;
}

std::vector<std::string> ParsePids(std::string_view text) {
  std::vector<std::string> pids;
  for (const std::string_view line : Split(text, '\n')) {
    if (ParseUnsigned(Trim(line))) pids.emplace_back(Trim(line));
  }
  return pids;
}

}  // namespace ndp::mps
