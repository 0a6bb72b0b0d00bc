#include "maintenance/reset_file.h"

#include <utility>

#include "doc/fields.h"

namespace ndp::maintenance {
namespace {

struct ResetFormat {
  static doc::Names NamesOf(ResetState) { return {"none", "waiting", "running", "done", "failed"}; }
  static void Fields(auto& io, doc::Is<ResetRecord> auto& record) {
    io("id", record.id);
    io("state", record.state);
    io("restorePersistence", record.restore_persistence);
    io("interrupted", record.interrupted, record.interrupted);
    io("error", record.error);
    io("automatic", record.automatic);
    io("resetAt", record.reset_at);
    io("ended", record.ended);
  }
};

}  // namespace

ResetRecords ResetFile::RecordsOf(const doc::Value& json) const {
  if (!json.is_null()) return FromDoc(json);
  MutexLock lock(last_seen_->mutex);
  return last_seen_->records;
}

ResetRecords ResetFile::FromDoc(const doc::Value& json) const {
  auto records = doc::Read<ResetRecords>(ResetFormat(), json.At("gpus"));
  if (file_.IsOfThisBoot(json)) return records;
  for (auto& [uuid, record] : records) record = {.automatic = record.automatic};
  return records;
}

doc::Value ResetFile::ToDoc(const ResetRecords& records) const {
  return doc::MapOf(
      {{"bootId", file_.place().boot_id}, {"gpus", doc::Write(ResetFormat(), records)}});
}

Result<ResetRecords> ResetFile::Read() const {
  // Also while the file is read, so that this cannot replace what Change has written since.
  MutexLock lock(last_seen_->mutex);
  NDP_TRY(const doc::Value json, file_.Read());
  if (!json.is_null()) last_seen_->records = FromDoc(json);
  return last_seen_->records;
}

Status ResetFile::Change(const std::string& gpu, const std::function<Status(ResetRecord&)>& change,
                         Duration patience) const {
  if (file_.place().boot_id.empty()) return Error(Code::kUnsupported, store::kNoBootId);
  ResetRecords records;
  const auto changed = [&](const doc::Value& stored) -> Result<doc::Value> {
    records = RecordsOf(stored);
    NDP_TRY(change(records[gpu]));
    return ToDoc(records);
  };
  NDP_TRY(file_.Update(changed, patience));
  MutexLock lock(last_seen_->mutex);
  last_seen_->records = std::move(records);
  return {};
}

store::File::Change ResetFile::Unchanged() const {
  return [*this](const doc::Value& stored) { return ToDoc(RecordsOf(stored)); };
}

}  // namespace ndp::maintenance
