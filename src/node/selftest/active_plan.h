// Decides how much of a device the active checks may take, and whether they judge its speed. Pure.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "doc/fields.h"
#include "selftest/pcie_rate.h"

namespace ndp::selftest {

// What the driver and /sys say of a GPU.
struct GpuTraits {
  bool has_display = false, is_exclusive = false;  // the latter is its compute mode
  bool is_vgpu = false, is_confidential = false, is_on_wsl = false;
  bool hides_used_memory = false;
  LinkRates link;
};

struct ActiveFacts {
  unsigned index = 0;
  GpuTraits traits;
  bool is_mig_device = false;
  bool shares_memory = false;     // with the system
  bool may_have_process = false;  // nobody has checked, because of --even-if-used
  bool in_pod = false;
  bool plugin_runs = false;  // of any kind; also if that is not known
  bool cannot_see_plugins = false;
  bool is_fenced = false;  // for so long that no pod can still be about to start on it
  std::optional<std::uint64_t> host_bytes_left;  // below the memory limit of the container
};

enum class Extent { kKernelOnly, kSomeMemory, kAllMemory };

struct ActivePlan {
  Extent extent = Extent::kKernelOnly;
  std::string limit;      // why the extent is not larger
  std::string next_step;  // how to test the rest
  bool judges_speed = false;
  LinkRates link;
};
ActivePlan PlanActiveChecks(const ActiveFacts& facts);

// How much of the device's free memory the memory check takes; it may be 0.
std::uint64_t BytesToTest(Extent extent, std::uint64_t free_bytes);

// For doc/fields.h.
struct ActiveFormat {
  static void Fields(auto& io, doc::Is<PcieRate> auto& rate) {
    io("generation", rate.generation);
    io("lanes", rate.lanes);
  }
  static void Fields(auto& io, doc::Is<LinkRates> auto& link) {
    io("peak", link.peak);
    io("expected", link.expected);
  }
  static void Fields(auto& io, doc::Is<GpuTraits> auto& traits) {
    io("display", traits.has_display);
    io("exclusive", traits.is_exclusive);
    io("vgpu", traits.is_vgpu);
    io("confidential", traits.is_confidential);
    io("wsl", traits.is_on_wsl);
    io("hidesUsedMemory", traits.hides_used_memory);
    io("link", traits.link);
  }
  static void Fields(auto& io, doc::Is<ActivePlan> auto& plan) {
    io("extent", plan.extent);
    io("limit", plan.limit);
    io("nextStep", plan.next_step);
    io("judgesSpeed", plan.judges_speed);
    io("link", plan.link);
  }
};

}  // namespace ndp::selftest
