#include "health/degraded_file.h"

#include "doc/fields.h"
#include "inventory/stored_file.h"

namespace ndp::health {
namespace {

struct DegradedFormat {
  static void Fields(auto& io, doc::Is<DegradedRecord> auto& gpu) {
    io("nvlinks", gpu.nvlinks);
    io("pcieLanes", gpu.pcie_lanes);
    io("findings", gpu.findings);
  }
  static void Fields(auto& io, doc::Is<SavedDegraded> auto& state) {
    io("kernelLog", state.kernel_log);
    io("gpus", state.gpus);
  }
};

}  // namespace

Result<SavedDegraded> LoadDegraded(const std::filesystem::path& path, const std::string& boot_id) {
  const auto json = inventory::ReadStoredFile(path);
  if (!json.ok() && json.error().code() != Code::kNotFound) return json.error();
  if (!json.ok() || json->TextAt("boot") != boot_id) return SavedDegraded();
  return doc::Read<SavedDegraded>(DegradedFormat(), *json);
}

Status StoreDegraded(const std::filesystem::path& path, const std::string& boot_id,
                     const SavedDegraded& state) {
  doc::Value json = doc::Write(DegradedFormat(), state);
  json.Set("boot", boot_id);
  return inventory::WriteStoredFile(path, std::move(json));
}

}  // namespace ndp::health
