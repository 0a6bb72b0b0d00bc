// The GPUs of a Tegra system. NVIDIA's CSV files list what a container needs. One thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "cdi/devices.h"

namespace ndp::cdi {

// kNotFound if there is no CSV file.
Result<GpuClass> DiscoverTegra(const Discovery& discovery, const inventory::MachineState& machine);

// Paths, which may have `*` in any part.
struct CsvEntries {
  std::vector<std::string> devices;      // dev
  std::vector<std::string> directories;  // dir
  std::vector<std::string> libraries;    // lib: any file
  std::vector<std::string> links;        // sym
  bool operator==(const CsvEntries&) const = default;
};

// Appends the entries of a file with lines "type, path". Returns the numbers of the lines that are
// something else. Pure; the text may be broken.
std::vector<int> ParseCsv(std::string_view text, CsvEntries& out);

}  // namespace ndp::cdi
