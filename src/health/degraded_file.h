// The file .ndp-degraded: which GPUs are degraded, and which records of the kernel log are dealt
// with. It counts until the next boot. Of two instances, the one that wrote last counts.
#pragma once

#include <filesystem>
#include <map>
#include <string>

#include "base/result.h"
#include "health/degradation.h"
#include "health/kernel_log.h"

namespace ndp::health {

inline constexpr char kDegradedFile[] = ".ndp-degraded";

struct SavedDegraded {
  std::map<std::string, DegradedRecord> gpus;  // by UUID
  LogPositions kernel_log;
  bool operator==(const SavedDegraded&) const = default;
};

// Empty if there is no file of this boot. kUnsupported: it has a version that we do not know.
Result<SavedDegraded> LoadDegraded(const std::filesystem::path& path, const std::string& boot_id);
// Replaces a damaged file, but not one of a version that we do not know.
Status StoreDegraded(const std::filesystem::path& path, const std::string& boot_id,
                     const SavedDegraded& state);

}  // namespace ndp::health
