// How the configuration names devices: by index, MIG index, UUID, PCI bus ID, product name or
// memory.
//
// Pure, any thread.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

namespace ndp::config {

// Where something was written in the configuration, for messages.
struct Location {
  std::string key_path;  // sharing.timeSlicing.resources[1]
  int line = 0;          // 0: not from a file

  // `sharing.timeSlicing.resources[1] (line 14)`.
  std::string Text() const;
  bool operator==(const Location&) const = default;
};

struct GpuIndex {
  int index = 0;
  bool operator==(const GpuIndex&) const = default;
};
struct MigIndex {  // 1:0 is the first MIG device of GPU 1
  int gpu = 0;
  int mig = 0;
  bool operator==(const MigIndex&) const = default;
};
struct DeviceUuid {  // GPU-… or MIG-…
  std::string text;
  bool operator==(const DeviceUuid&) const = default;
};
struct PciBusId {  // as NormalizePciBusId gives it
  std::string text;
  bool operator==(const PciBusId&) const = default;
};
struct NamePattern {  // of the product name; WildcardMatch
  std::string text;
  bool operator==(const NamePattern&) const = default;
};
struct MinMemory {
  std::uint64_t bytes = 0;
  bool operator==(const MinMemory&) const = default;
};
using Condition = std::variant<GpuIndex, MigIndex, DeviceUuid, PciBusId, NamePattern, MinMemory>;

// Selects the devices for which every condition is true; there is at least one.
struct DeviceSelector {
  Location where;
  std::vector<Condition> conditions;
  std::string Text() const;  // for messages: `GPU-5f3a…`, `name "*A100*" and at least 40Gi`
  bool operator==(const DeviceSelector&) const = default;
};

// "0", "1:0", "GPU-…", "MIG-…", "0000:07:00.0" or a name with a wildcard, "*A100*".
std::optional<Condition> ParseCondition(std::string_view text);

// A Kubernetes quantity of at least 1Mi ("40Gi", "3G"), in bytes.
std::optional<std::uint64_t> ParseMemory(std::string_view text);

}  // namespace ndp::config
