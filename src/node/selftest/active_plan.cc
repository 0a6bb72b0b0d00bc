#include "selftest/active_plan.h"

#include <fmt/format.h>

#include <algorithm>

namespace ndp::selftest {
namespace {

// CUDA's context and its compiler need the host's memory. If they hit the limit, the kernel may
// kill another process of the container, such as the plugin.
constexpr std::uint64_t kLeastHostBytes = 1 << 30;

ActivePlan PlanExtent(const ActiveFacts& facts) {
  if (facts.host_bytes_left && *facts.host_bytes_left < kLeastHostBytes) {
    return {Extent::kKernelOnly,
            fmt::format("the memory limit of this container leaves {} MiB, and they need {}",
                        *facts.host_bytes_left >> 20U, kLeastHostBytes >> 20U),
            "raise that limit, or run the selftest on the node"};
  }
  const std::string fence =
      facts.cannot_see_plugins
          ? "run the selftest outside of this container"
          : fmt::format(
                "fence the GPU with `ndp health fence {} --reason selftest` or stop all "
                "device plugins, and run the selftest again",
                facts.index);
  const bool pod_may_start = !facts.in_pod && facts.plugin_runs && !facts.is_fenced;
  if (pod_may_start && facts.traits.is_exclusive) {
    return {Extent::kKernelOnly,
            "the GPU is in exclusive mode, so a pod that starts during them could not use it",
            fence};
  }
  const auto some = [](const char* limit, const std::string& step) {
    return ActivePlan{Extent::kSomeMemory, limit, "to test the rest, " + step};
  };
  if (facts.traits.is_on_wsl) {
    return some("Windows uses the GPU too", "run the selftest on Linux without WSL");
  }
  if (facts.shares_memory) {
    return some("the system may use this memory too", "run the memory test of the system's vendor");
  }
  if (facts.in_pod) {
    return some("other pods may share the GPU", "fence the GPU, and run the selftest on its node");
  }
  if (facts.traits.has_display) {
    return some("the GPU drives a display", "run the selftest while the GPU has no display");
  }
  if (facts.may_have_process) {
    return some("processes may use the GPU", "stop those processes, and omit --even-if-used");
  }
  if (facts.traits.hides_used_memory) {
    return some("the driver does not report who uses its memory", "run NVIDIA's field diagnostic");
  }
  if (pod_may_start) return some("a pod may start on the GPU", fence);
  return {.extent = Extent::kAllMemory};
}

}  // namespace

ActivePlan PlanActiveChecks(const ActiveFacts& facts) {
  ActivePlan plan = PlanExtent(facts);
  const GpuTraits& traits = facts.traits;
  // The link of a GPU that shares the system's memory is not the path of its copies.
  if (!facts.shares_memory) plan.link = traits.link;
  plan.judges_speed = plan.extent == Extent::kAllMemory && !facts.is_mig_device &&
                      plan.link.peak.lanes != 0 && !traits.is_vgpu && !traits.is_confidential;
  return plan;
}

std::uint64_t BytesToTest(Extent extent, std::uint64_t free_bytes) {
  constexpr std::uint64_t kLeftFree = 128 << 20, kPage = 2 << 20;
  // With one page for the kernel and its results, the check takes 256 MiB.
  constexpr std::uint64_t kSome = (256 << 20) - kPage;
  const std::uint64_t all = (free_bytes - std::min(free_bytes, kLeftFree)) / kPage * kPage;
  return extent == Extent::kAllMemory ? all : std::min(all, kSome);
}

}  // namespace ndp::selftest
