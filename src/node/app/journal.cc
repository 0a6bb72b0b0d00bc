#include "app/journal.h"

#include "mps/client_processes.h"
#include "report/json.h"

namespace ndp::app {

Journal::Journal(const os::PartContext& context, const config::Settings& settings)
    : release_(context, {store::Id::kRelease,
                         store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root)}),
      changes_(context, {store::Id::kChanges, release_.file().place()}) {}

std::optional<Journal::Release> Journal::LoadRelease(WallTime now) {
  const doc::Value json = release_.Load();
  const auto since = ParseWallTime(json.TextAt("since"));
  const auto until = ParseWallTime(json.TextAt("until"));
  if (!since || (until && *until <= now)) return std::nullopt;
  release_end_ = until;
  release_.Keep(ToDoc({*since, until}));
  return Release{*since, until};
}

doc::Value Journal::ToDoc(const Release& release) const {
  return doc::MapOf({{"bootId", release_.file().place().boot_id},
                     {"since", FormatWallTime(release.since)},
                     {"until", report::TimeOf(release.until)}});
}

void Journal::SaveRelease(const std::optional<Release>& release) {
  release_end_ = release ? release->until : std::nullopt;
  release_.Save(release ? ToDoc(*release) : doc::Value());
}

std::vector<report::Change> Journal::LoadChanges() const {
  std::vector<report::Change> changes = report::ChangesFromJson(changes_.Load().At("changes"));
  for (report::Change& change : changes) change.text = mps::WithoutUnsafeClients(change.text);
  return changes;
}

void Journal::SaveChanges(const std::vector<report::Change>& changes) {
  if (changes == saved_) return;
  saved_ = changes;
  changes_.Save(doc::MapOf({{"changes", report::ToJson(changes)}}));
}

void Journal::Flush() {
  release_.Flush();
  changes_.Flush();
}

std::vector<Condition> Journal::conditions() const {
  for (const store::StoredFile* file : {&release_, &changes_}) {
    if (const auto trouble = file->trouble()) return {*trouble};
  }
  return {};
}

}  // namespace ndp::app
