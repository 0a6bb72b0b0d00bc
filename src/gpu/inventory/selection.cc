#include "inventory/selection.h"

#include <fmt/format.h>

#include <algorithm>
#include <limits>

#include "base/ids.h"
#include "base/text.h"

namespace ndp::inventory {
namespace {

struct ConditionHolds {
  const Gpu& gpu;

  bool operator()(const config::GpuIndex& it) const {
    return static_cast<unsigned>(it.index) == gpu.configured_index();
  }
  bool operator()(const config::MigIndex&) const { return false; }
  bool operator()(const config::DeviceUuid& it) const { return it.text == gpu.uuid; }
  bool operator()(const config::PciBusId& it) const { return it.text == gpu.pci_bus_id; }
  bool operator()(const config::NamePattern& it) const {
    return WildcardMatch(it.text, gpu.model());
  }
  bool operator()(const config::MinMemory& it) const {
    return gpu.memory_bytes.value_or(0) >= it.bytes;
  }
};

// MIG devices cannot be selected.
bool Matches(const config::DeviceSelector& selector, const Gpu& gpu) {
  return std::ranges::all_of(selector.conditions, [&gpu](const config::Condition& condition) {
    return std::visit(ConditionHolds{gpu}, condition);
  });
}

const config::DeviceSelector* FirstMatch(const std::vector<config::DeviceSelector>& selectors,
                                         const Gpu& gpu) {
  const auto at =
      std::ranges::find_if(selectors, [&](const auto& selector) { return Matches(selector, gpu); });
  return at == selectors.end() ? nullptr : &*at;
}

std::string WhyExcluded(const config::Devices& devices, const Gpu& gpu) {
  if (const auto* selector = FirstMatch(devices.exclude, gpu)) {
    return fmt::format("excluded by {}: {}", selector->where.Text(), selector->Text());
  }
  if (!devices.include.empty() && FirstMatch(devices.include, gpu) == nullptr) {
    return "no selector of devices.include matches it";
  }
  return "";
}

// "0 (GPU-5f3a…, 0000:07:00.0, NVIDIA H100 80GB HBM3), 1 (…)"
std::string DescribeGpus(const MachineState& machine) {
  std::string text;
  for (const Gpu& gpu : machine.gpus) {
    text += fmt::format("{}{} ({}, {}, {})", text.empty() ? "" : ", ", gpu.index, gpu.uuid,
                        gpu.pci_bus_id, gpu.name.value_or("name unknown"));
  }
  return text;
}

}  // namespace

void ApplySelection(const config::Devices& devices, MachineState& machine) {
  for (Gpu& gpu : machine.gpus) gpu.excluded = WhyExcluded(devices, gpu);
  std::erase_if(machine.unlisted, [&](const std::string& address) {
    Gpu gpu;  // only its address is known
    gpu.index = std::numeric_limits<unsigned>::max();
    gpu.pci_bus_id = address;
    const auto names_another = [&](const config::DeviceSelector& selector) {
      return std::ranges::any_of(selector.conditions, [&](const config::Condition& condition) {
        const auto* pci = std::get_if<config::PciBusId>(&condition);
        const auto* uuid = std::get_if<config::DeviceUuid>(&condition);
        return (pci != nullptr && pci->text != address) ||
               (uuid != nullptr && machine.FindUuid(uuid->text) != nullptr);
      });
    };
    return FirstMatch(devices.exclude, gpu) != nullptr ||
           (!devices.include.empty() && std::ranges::all_of(devices.include, names_another));
  });
}

bool ExcludesIndex(const config::Devices& devices, unsigned index) {
  Gpu gpu;
  gpu.index = index;
  const auto names_another = [&](const config::DeviceSelector& selector) {
    return std::ranges::any_of(selector.conditions, [&](const config::Condition& condition) {
      const auto* named = std::get_if<config::GpuIndex>(&condition);
      return named != nullptr && !ConditionHolds{gpu}(*named);
    });
  };
  return FirstMatch(devices.exclude, gpu) != nullptr ||
         (!devices.include.empty() && std::ranges::all_of(devices.include, names_another));
}

std::vector<std::string> UnusedSelectors(const config::Devices& devices,
                                         const MachineState& machine) {
  std::vector<std::string> warnings;
  if (machine.gpus.empty()) return warnings;  // there may be no driver yet
  for (const auto* selectors : {&devices.include, &devices.exclude}) {
    for (const config::DeviceSelector& selector : *selectors) {
      const bool used =
          std::ranges::any_of(machine.gpus, [&](const Gpu& gpu) { return Matches(selector, gpu); });
      if (used) continue;
      warnings.push_back(fmt::format("{}: {} matches no GPU; there are {}", selector.where.Text(),
                                     selector.Text(), DescribeGpus(machine)));
    }
  }
  return warnings;
}

Status CheckNameIsClear(const MachineState& machine, std::string_view name) {
  const auto index = ParseGpuIndex(name);
  if (!index) return {};
  std::vector<std::string> with_index;
  for (const Gpu& gpu : machine.gpus) {
    if (gpu.index == *index)
      with_index.push_back(gpu.pci_bus_id + (gpu.present ? "" : " (missing)"));
  }
  if (with_index.size() > 1) {
    return Error(Code::kInvalidArgument,
                 fmt::format("several GPUs have the index {}; give a PCI address: {}", *index,
                             Join(with_index, ", ")));
  }
  if (machine.indices_valid) return {};
  return Error(Code::kInvalidArgument,
               fmt::format("GPUs were added or removed, so the index {} may mean another one; give "
                           "a UUID or a PCI address",
                           name));
}

}  // namespace ndp::inventory
