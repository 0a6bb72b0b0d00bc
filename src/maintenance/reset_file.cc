#include "maintenance/reset_file.h"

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

ResetRecords ResetFile::FromDoc(const doc::Value& json) const {
  auto records = doc::Read<ResetRecords>(ResetFormat(), json.At("gpus"));
  if (file_.IsOfThisBoot(json)) return records;
  for (auto& [uuid, record] : records) record = {.automatic = record.automatic};
  return records;
}

Result<ResetRecords> ResetFile::Read() const {
  NDP_TRY(const doc::Value json, file_.Read());
  return FromDoc(json);
}

Status ResetFile::Change(const std::string& gpu, const std::function<Status(ResetRecord&)>& change,
                         Duration patience) const {
  const std::string& boot_id = file_.place().boot_id;
  if (boot_id.empty()) return Error(Code::kUnsupported, store::kNoBootId);
  const auto changed = [&](const doc::Value& stored) -> Result<doc::Value> {
    ResetRecords records = FromDoc(stored);
    NDP_TRY(change(records[gpu]));
    return doc::MapOf({{"bootId", boot_id}, {"gpus", doc::Write(ResetFormat(), records)}});
  };
  NDP_TRY(file_.Update(changed, patience));
  return {};
}

}  // namespace ndp::maintenance
