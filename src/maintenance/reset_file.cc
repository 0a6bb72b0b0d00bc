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
    io("error", record.error);
    io("automatic", record.automatic);
    io("resetAt", record.reset_at);
    io("ended", record.ended);
  }
};

}  // namespace

ResetRecords ResetFile::RecordsOf(const doc::Value& json) const {
  if (json.is_null()) {
    MutexLock lock(last_seen_->mutex);
    return last_seen_->records;
  }
  auto records = doc::Read<ResetRecords>(ResetFormat(), json.At("gpus"));
  if (!file_.IsOfThisBoot(json)) {
    for (auto& [uuid, record] : records) record = {.automatic = record.automatic};
  }
  Remember(records);
  return records;
}

void ResetFile::Remember(ResetRecords records) const {
  MutexLock lock(last_seen_->mutex);
  last_seen_->records = std::move(records);
}

doc::Value ResetFile::ToDoc(const ResetRecords& records) const {
  return doc::MapOf(
      {{"bootId", file_.place().boot_id}, {"gpus", doc::Write(ResetFormat(), records)}});
}

Result<ResetRecords> ResetFile::Read() const {
  NDP_TRY(const doc::Value json, file_.Read());
  return RecordsOf(json);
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
  Remember(std::move(records));
  return {};
}

store::File::Change ResetFile::Unchanged() const {
  return [*this](const doc::Value& stored) { return ToDoc(RecordsOf(stored)); };
}

}  // namespace ndp::maintenance
