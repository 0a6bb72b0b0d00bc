#include "app/spare_files.h"

#include <algorithm>
#include <fstream>

#include "app/journal.h"
#include "base/log.h"
#include "health/degraded_file.h"
#include "inventory/gpus_file.h"
#include "maintenance/mig_files.h"

namespace ndp::app {
namespace {

namespace fs = std::filesystem;

constexpr std::string_view kLastingFiles[] = {".ndp-health",        ".ndp-config",
                                              inventory::kGpusFile, health::kDegradedFile,
                                              kChangesFile,         maintenance::kMigPlacesFile};

void LinkStoredFile(const fs::path& file, const fs::path& link) {
  std::error_code error;
  fs::create_hard_link(file, link, error);
  // Another instance or the kubelet may have been faster.
  if (!error || error == std::errc::file_exists || error == std::errc::no_such_file_or_directory)
    return;
  log::Warning("cannot link a stored file", {{"link", link.string()}, {"why", error.message()}});
}

}  // namespace

bool HasSpare(std::string_view name) { return std::ranges::count(kLastingFiles, name) > 0; }

void RestoreFromSpares(const fs::path& directory) {
  std::error_code ignored;  // a missing or read-only directory has its own conditions
  const bool emptied = !fs::exists(directory / kSpareMark, ignored);
  for (const std::string_view name : kLastingFiles) {
    if (fs::exists(directory / name, ignored)) continue;
    if (emptied) {
      LinkStoredFile(directory / kSpareDirectory / name, directory / name);
    } else {
      fs::remove(directory / kSpareDirectory / name, ignored);
    }
  }
  if (emptied) std::ofstream(directory / kSpareMark).close();
  UpdateSpares(directory);
}

void UpdateSpares(const fs::path& directory) {
  std::error_code ignored;
  for (const std::string_view name : kLastingFiles) {
    const fs::path file = directory / name;
    const fs::path spare = directory / kSpareDirectory / name;
    if (!fs::is_regular_file(file, ignored) || fs::equivalent(file, spare, ignored)) continue;
    fs::create_directory(spare.parent_path(), ignored);
    fs::remove(spare, ignored);
    LinkStoredFile(file, spare);
  }
}

}  // namespace ndp::app
