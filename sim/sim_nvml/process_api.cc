// NVML's functions for the processes on a GPU, as nvml.h describes them.
#include <algorithm>
#include <optional>
#include <random>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

std::vector<GpuProcess> ProcessesOn(const Target& target) {
  const auto state = Library::Get().state();
  if (state == nullptr) return {};
  return state->Read([&](const Machine& machine) {
    std::vector<GpuProcess> found;
    for (const GpuProcess& each : machine.processes) {
      if (each.pid == 0 || each.slot != target.slot) continue;
      if (target.mig == nullptr || target.mig->gpu_instance == each.gpu_instance)
        found.push_back(each);
    }
    return found;
  });
}

template <typename Item>
Return CopyItems(const std::vector<Item>& items, Item* out, unsigned* count) {
  if (count == nullptr) return kInvalidArgument;
  const unsigned room = out == nullptr ? 0 : *count;
  *count = static_cast<unsigned>(items.size());
  if (room < items.size()) return kInsufficientSize;
  std::ranges::copy(items, out);
  return kSuccess;
}

Return ListProcesses(const Target& target, GpuProcess::Kind kind, unsigned* count,
                     abi::ProcessInfo* out) {
  if (target.mig == nullptr && target.gpu.mig_mode && !target.gpu.mig_monitor) return kNoPermission;
  std::vector<abi::ProcessInfo> items;
  for (const GpuProcess& each : ProcessesOn(target)) {
    if ((each.kinds & kind) == 0) continue;
    items.push_back({.pid = each.pid,
                     .used_bytes = each.memory_mib < 0
                                       ? abi::kValueNotAvailable
                                       : static_cast<std::uint64_t>(each.memory_mib) << 20U,
                     .gpu_instance_id = each.gpu_instance,
                     .compute_instance_id = target.gpu.mig_mode ? 0 : kNoInstance});
  }
  return CopyItems(items, out, count);
}

// The time of the last sample after `since_us` that has met the process at work. The chance for
// each sample is the process's load, so one that seldom works can go unseen for seconds.
std::optional<std::uint64_t> LastSampleOf(const GpuProcess& process, std::uint64_t period_us,
                                          std::uint64_t since_us, std::uint64_t last_us) {
  if (period_us == 0) return last_us;
  constexpr std::uint64_t kKeptSamples = 1000;
  since_us = std::max(since_us, last_us - kKeptSamples * period_us);
  for (std::uint64_t at = last_us; at > since_us; at -= period_us) {
    const unsigned load = at < process.load_since_us ? process.earlier_load : process.load;
    if (load != 0 && std::mt19937_64(at + process.pid)() % 100 < load) return at;
  }
  return std::nullopt;
}

}  // namespace

abi::Memory MemoryOfInstance(const Target& target) {
  const MigProfile& profile = ProfileOf(target.gpu, *target.mig);
  std::uint64_t used = 0;
  for (const GpuProcess& each : ProcessesOn(target)) used += std::max(each.memory_mib, 0);
  const std::uint64_t total = profile.memory_mib;
  used = std::min(std::max(used, std::uint64_t{profile.slices} * target.gpu.mig_idle_mib), total);
  return {.total = total << 20U, .free = (total - used) << 20U, .used = used << 20U};
}

NVML_API int nvmlDeviceGetComputeRunningProcesses_v2(Handle device, unsigned* count,
                                                     abi::ProcessInfo* out) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return ListProcesses(target, GpuProcess::kCompute, count, out);
}
NVML_API int nvmlDeviceGetGraphicsRunningProcesses_v2(Handle device, unsigned* count,
                                                      abi::ProcessInfo* out) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return ListProcesses(target, GpuProcess::kGraphics, count, out);
}
NVML_API int nvmlDeviceGetMPSComputeRunningProcesses_v2(Handle device, unsigned* count,
                                                        abi::ProcessInfo* out) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return ListProcesses(target, GpuProcess::kMpsClient, count, out);
}
NVML_API int nvmlDeviceGetProcessUtilization(Handle device, abi::ProcessUtilization* out,
                                             unsigned* count, std::uint64_t since_us) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.mig_mode) return kNotSupported;
  const std::uint64_t now = target.gpu.LastSampleAt(WallClockUs());
  std::vector<abi::ProcessUtilization> items;
  for (const GpuProcess& each : ProcessesOn(target)) {
    if ((each.kinds & GpuProcess::kMpsClient) != 0 || now <= since_us) continue;
    // The driver gives the average of its samples since then.
    const std::uint64_t changed = std::clamp(each.load_since_us, since_us, now);
    const auto load = static_cast<unsigned>(
        (each.earlier_load * (changed - since_us) + each.load * (now - changed)) /
        (now - since_us));
    const auto met = LastSampleOf(each, target.gpu.sample_period_us, since_us, now);
    if (load != 0 && met) items.push_back({.pid = each.pid, .timestamp_us = *met, .sm = load});
  }
  return items.empty() ? kNotFound : CopyItems(items, out, count);
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
