// The file .ndp-gpus: the GPUs of the node as they were last seen. It has what is needed to list
// and label a GPU that the driver cannot be asked about.
#pragma once

#include <filesystem>
#include <set>
#include <string>

#include "base/result.h"
#include "inventory/machine_state.h"

namespace ndp::inventory {

inline constexpr char kGpusFile[] = ".ndp-gpus";

struct SavedGpus {
  std::string boot_id;
  MachineState machine;
  std::set<std::string> accepted;  // PCI addresses at which an operator expects no working GPU
  bool operator==(const SavedGpus&) const = default;
};

// kNotFound: there is no file. kUnsupported: it has a version that we do not know.
Result<SavedGpus> LoadGpus(const std::filesystem::path& path);
// Replaces a damaged file, but not one of a version that we do not know.
Status StoreGpus(const std::filesystem::path& path, const SavedGpus& gpus);

}  // namespace ndp::inventory
