// What the control daemon of a resource is started with, and what it answers. Pure, any thread.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "machine/machine_state.h"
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
  std::vector<SpecGpu> gpus;
  int percent = 100;  // of the compute units, that a client may use
  // Whether clients of different users can share a server: from Volta on.
  bool multi_user = true;

  bool HasGpusOf(const Spec& other) const;
  const SpecGpu* Find(std::string_view uuid) const;
  // Copies the limits, but not the list of GPUs. Returns whether a limit has changed.
  bool TakeLimitsOf(const Spec& other);
  bool operator==(const Spec&) const = default;
};

// One for each resource with a GPU that MPS shares.
std::vector<Spec> SpecsOf(const machine::MachineState& machine,
                          const resources::Resources& resources);

// "KEY=value". `directory`: that of the resource. The limits are here too, for clients that come
// before the first command.
std::vector<std::string> EnvironmentOf(const Spec& spec, const std::string& directory);

// Sets the limits for new clients, also those of the servers that run (PIDs).
std::string LimitCommands(const Spec& spec, const std::vector<std::string>& servers);
std::string StatusCommands(const std::vector<std::string>& servers);

// What the answers to these commands say.
struct Answer {
  std::vector<std::string> clients;  // PIDs
  bool fault = false;                // of a server
  std::string refused;               // a limit that was not set; empty: none
};
Answer ParseAnswer(std::string_view text, const Spec& spec);

// The lines that are numbers.
std::vector<std::string> ParsePids(std::string_view text);

}  // namespace ndp::mps
