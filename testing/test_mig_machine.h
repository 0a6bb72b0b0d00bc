// GPUs whose MIG setup has been read, and layouts for them.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "config/mig_configs.h"
#include "inventory/mig_profile.h"
#include "testing/mig_gpus.h"
#include "testing/test_machine.h"

namespace ndp {

// An A100 with 40 GB. Without `instances`, MIG mode is off.
inline inventory::Gpu TestA100(
    unsigned index, const std::optional<std::vector<nvml::GpuInstance>>& instances = {}) {
  inventory::Gpu gpu = TestGpu(index);
  gpu.pci_id = 0x20B010DE;
  gpu.pci_subsystem_id = 0x134F10DE;
  gpu.compute_capability = {8, 0};
  gpu.mig_mode = {.current = instances.has_value(), .pending = instances.has_value()};
  nvml::MigSetup setup{A100Profiles()};
  if (instances) setup.instances = *instances;
  for (const nvml::GpuInstance& instance : setup.instances) {
    for (const nvml::GpuInstanceProfile& profile : setup.profiles) {
      if (profile.id != instance.profile_id) continue;
      for (unsigned part = 0; part < instance.compute_slices.size(); ++part) {
        inventory::MigDevice mig;
        mig.slot = static_cast<unsigned>(gpu.mig.size());
        mig.uuid = "MIG-" + std::to_string(index) + "-" + std::to_string(mig.slot);
        mig.gpu_instance = instance.id;
        mig.compute_instance = part;
        mig.gpu_instance_profile = profile.number;
        mig.attributes = {.gpu_instance_slices = profile.slices,
                          .compute_instance_slices = instance.compute_slices[part],
                          .memory_mib = profile.memory_mib};
        mig.profile = inventory::MigProfileName(mig, gpu.memory_bytes);
        gpu.mig_devices.push_back(mig);
        gpu.mig.push_back(mig);
      }
    }
  }
  gpu.mig_setup = setup;
  return gpu;
}

// With one 7g.40gb, whose ID is 0.
inline inventory::Gpu TestA100InOnePiece(unsigned index) {
  return TestA100(index, std::vector<nvml::GpuInstance>{{0, 0, {0, 8}, {7}}});
}

// With two 3g.20gb, whose IDs are 1 and 2.
inline inventory::Gpu TestA100InHalves(unsigned index) {
  return TestA100(index, std::vector<nvml::GpuInstance>{{1, 9, {0, 4}, {3}}, {2, 9, {4, 4}, {3}}});
}

// An entry of a layout: TestMigEntry("3g.20gb: 2", "[0]").
inline std::string TestMigEntry(const std::string& devices, const std::string& gpus = "all") {
  return "{devices: " + gpus + ", mig-enabled: true, mig-devices: {" + devices + "}}";
}

// `layout` is a default name such as "all-balanced", or a list of entries without its brackets.
inline Result<config::MigLayout> TestMigLayout(const std::string& layout) {
  if (!layout.starts_with('{')) return config::ParseMigLayout(layout, "");
  return config::ParseMigLayout("mine", "version: v1\nmig-configs: {mine: [" + layout + "]}");
}

}  // namespace ndp
