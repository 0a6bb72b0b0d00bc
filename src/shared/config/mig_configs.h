// The `mig-configs` file of NVIDIA's mig-parted: MIG layouts by name. Any thread.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "config/selector.h"
#include "config/settings.h"

namespace ndp::config {

// `1c.3g.40gb: 2`
struct MigDeviceCount {
  std::string profile;  // of the GPU instance: "3g.40gb"
  unsigned compute_slices = 0;
  unsigned count = 0;
};

// 3 for "3g.40gb".
unsigned SlicesOf(std::string_view profile);
// Whether a GPU instance of `slices` can have a compute instance of `part` slices.
bool HasComputeInstance(unsigned slices, unsigned part);

struct PciIdFilter {
  std::uint64_t id = 0;  // device and vendor
  std::optional<std::uint64_t> subsystem_id;
};

struct MigEntry {
  Location where;
  std::vector<PciIdFilter> filters;                  // empty: all models
  std::optional<std::vector<std::int64_t>> indices;  // nullopt: all
  bool enabled = false;
  std::vector<MigDeviceCount> devices;
};

struct MigLayout {
  enum class Kind { kEntries, kBalanced, kOneProfile };
  Kind kind = Kind::kEntries;
  std::vector<MigEntry> entries;  // kEntries; the last one that names a GPU counts
  std::string profile;            // kOneProfile: "1g.10gb+me"
};

using MigConfigs = std::map<std::string, std::vector<MigEntry>>;

// An error has the key path and the line.
Result<MigConfigs> ParseMigConfigs(std::string_view text);

// A file that has only this layout. Empty if its name says everything.
std::string MigConfigsText(const std::string& name, const MigLayout& layout);
// The reverse.
Result<MigLayout> ParseMigLayout(const std::string& name, std::string_view text);

// The layout of this name in mig.configFile, or else NVIDIA's default one.
Result<MigLayout> LoadMigLayout(const std::string& name, const Settings& settings);

}  // namespace ndp::config
