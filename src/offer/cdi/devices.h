// The devices of each class, with their device nodes. One thread.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "cdi/discovery.h"
#include "inventory/machine_state.h"

namespace ndp::cdi {

struct GpuClass {
  std::vector<Device> devices;
  // Why other devices have no entry, by their ID in the kubelet. Their pods would never start.
  std::map<std::string, std::string, std::less<>> troubles;
  Edits common;

  void Add(const std::string& id, Result<Device> device);
};

// Every GPU whose MIG mode is off and every MIG device, whether the plugin offers it or not.
GpuClass DiscoverGpuDevices(const Discovery& discovery, const inventory::MachineState& machine);

Result<Device> MakeGpuDevice(const Discovery& discovery, const inventory::Gpu& gpu);

// The GPU's nodes /dev/dri/renderD*. Those named card* often get other numbers at a boot, so they
// do not suit an answer that the kubelet stores.
std::vector<std::string> RenderNodes(const Discovery& discovery, const inventory::Gpu& gpu);

// The name by which container runtimes find the GPU, or its MIG device.
std::string DeviceName(Naming naming, const inventory::Gpu& gpu,
                       const inventory::MigDevice* mig = nullptr);

// By class: what the enabled ones of GDRCopy, GDS and MOFED give a container; empty if the node has
// no such device. This is cheap, so callers compare it to see whether devices came or went.
using ExtraClasses = std::map<std::string_view, Edits>;
ExtraClasses DiscoverExtraClasses(const Discovery& discovery);

// What is missing although containers can do without it, for people.
std::vector<Condition> OptionalProblems(const ExtraClasses& extras,
                                        const std::vector<std::string>& warnings);

std::vector<Device> DiscoverImexChannels(const Discovery& discovery,
                                         const inventory::MachineState& machine);

}  // namespace ndp::cdi
