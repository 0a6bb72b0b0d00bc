#include "maintenance/reset_file.h"

#include <thread>

#include "doc/fields.h"
#include "inventory/stored_file.h"

namespace ndp::maintenance {
namespace {

constexpr char kResetFile[] = "resets.json";
// Others hold the lock only for one write.
constexpr int kLockTries = 100;
constexpr Duration kLockPause = std::chrono::milliseconds(10);

struct ResetFormat {
  static doc::Names NamesOf(ResetState) { return {"none", "waiting", "running", "done", "failed"}; }
  static void Fields(auto& io, doc::Is<ResetRecord> auto& record) {
    io("id", record.id);
    io("state", record.state);
    io("restorePersistence", record.restore_persistence);
    io("error", record.error);
    io("automatic", record.automatic);
    io("resetAt", record.reset_at);
    io("ended", record.ended);
  }
};

Result<os::FileLock> LockSoon(const std::filesystem::path& directory) {
  for (int tries = 1;; ++tries) {
    auto lock = os::FileLock::OfDirectory(directory);
    if (lock.ok() || lock.error().code() != Code::kUnavailable || tries == kLockTries) return lock;
    std::this_thread::sleep_for(kLockPause);
  }
}

}  // namespace

Result<ResetRecords> ResetFile::Read() const {
  const std::filesystem::path path = directory_ / kResetFile;
  if (std::error_code ignored; !std::filesystem::exists(path, ignored)) return ResetRecords();
  NDP_TRY(const doc::Value json, inventory::ReadStoredFile(path));
  auto records = doc::Read<ResetRecords>(ResetFormat(), json.At("gpus"));
  if (json.TextAt("bootId") == boot_id_) return records;
  for (auto& [uuid, record] : records) record = {.automatic = record.automatic};
  return records;
}

Status ResetFile::Change(const std::string& gpu,
                         const std::function<Status(ResetRecord&)>& change) const {
  if (boot_id_.empty()) {
    return Error(Code::kUnsupported, "the node's boot id cannot be read; check --host-root");
  }
  NDP_TRY(os::MakeDirectory(directory_));
  NDP_TRY(const os::FileLock lock, LockSoon(directory_));
  NDP_TRY(ResetRecords records, Read());
  NDP_TRY(change(records[gpu]));
  // A reset can crash the node, and the attempt must still count.
  return inventory::WriteStoredFile(
      directory_ / kResetFile,
      doc::MapOf({{"bootId", boot_id_}, {"gpus", doc::Write(ResetFormat(), records)}}),
      {.sync = true});
}

}  // namespace ndp::maintenance
