// The messages of NVIDIA's kernel modules that tell of a fault. Pure.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"

namespace ndp::health {

struct KernelRecord {
  enum class Kind { kXid, kFatalSwitchError, kModuleLoaded };
  Kind kind = Kind::kXid;
  std::uint64_t sequence = 0;  // unique until the next boot
  MonoTime time{};             // the log's clock drifts from ours, by up to seconds a day
  std::string pci_bus_id;      // of the GPU or the switch
  std::uint64_t code = 0;      // the XID or SXid
  std::optional<unsigned> gpu_instance, compute_instance;
  bool asks_for_reset = false;  // although its XID usually needs none
};

// `line` is one of /dev/kmsg: "4,812,5140900,-;NVRM: Xid (PCI:0000:9b:00): 79, …". Nullopt if it is
// about something else, or if a program has written it instead of the kernel.
std::optional<KernelRecord> ParseKernelRecord(std::string_view line);

}  // namespace ndp::health
