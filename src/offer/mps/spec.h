// What the control daemon of a resource is started with. Pure, any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "inventory/machine_state.h"
#include "resources/resources.h"

namespace ndp::mps {

struct SpecGpu {
  std::string uuid;
  std::string pci_bus_id;
  std::uint64_t memory_mib = 0;  // that a client may use; 0: no limit
  bool operator==(const SpecGpu&) const = default;
};

struct Spec {
  std::string resource;
  // Limits name a GPU by its position here. Drivers 535 and 550 silently drop a limit by UUID.
  std::vector<SpecGpu> gpus;
  int percent = 100;  // of the compute units, that a client may use
  // All GPUs are Volta or newer. Older ones have no limits, and serve one user at a time.
  bool volta = true;
  bool whole_node = false;  // the node has no other GPU, not even a missing or excluded one

  bool HasGpusOf(const Spec& other) const;
  const SpecGpu* Find(std::string_view uuid) const;
  // Copies the limits, but not the list of GPUs. Returns whether a limit has changed.
  bool TakeLimitsOf(const Spec& other);
  bool operator==(const Spec&) const = default;
};

// One for each resource with a GPU that MPS shares. `machine` is the result of a scan, and
// `expected_gpus` also counts the GPUs that are missing from it.
std::vector<Spec> SpecsOf(const inventory::MachineState& machine, std::size_t expected_gpus,
                          const resources::Resources& resources);

// "KEY=value". `directory`: that of the resource. The limits are here too, for clients that come
// before the first command.
std::vector<std::string> EnvironmentOf(const Spec& spec, const std::string& directory);

}  // namespace ndp::mps
