// What the used memory of a GPU says about who uses it. Health checks and the selftest share this
// rule. Pure.
#pragma once

#include <optional>

#include "inventory/machine_state.h"

namespace ndp::health {

enum class MemoryUser {
  kUnknown,  // the amount says nothing
  kNobody,
  kDesktop,
  kProcess,
};

struct MemoryFacts {
  bool shared = false;  // with the system, which may keep a file cache or a desktop in it
  bool may_drive_desktop = false;  // a card for PCs and workstations
  unsigned idle_mib = 0;           // the most that it shows without any process
};
MemoryFacts MemoryFactsOf(const inventory::Gpu& gpu, inventory::Platform platform);

// `used_mib` is without the driver's own memory.
MemoryUser UserOfMemory(const MemoryFacts& facts, std::optional<unsigned> used_mib,
                        bool has_display);

// A GeForce or a Titan.
bool IsConsumerCard(const inventory::Gpu& gpu);

}  // namespace ndp::health
