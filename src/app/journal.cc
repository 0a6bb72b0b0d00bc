#include "app/journal.h"

#include "base/log.h"
#include "inventory/stored_file.h"
#include "report/json.h"

namespace ndp::app {
namespace {

// Null if there is none.
doc::Value ReadJournalFile(const std::filesystem::path& path) {
  const auto json = inventory::ReadStoredFile(path);
  if (!json.ok() && json.error().code() != Code::kNotFound) {
    log::Warning("ignoring a stored file", {{"why", json.error().message()}});
  }
  return json.value_or({});
}

// Null removes the file. Returns the error, if any.
std::string WriteJournalFile(const std::filesystem::path& path, doc::Value json) {
  const Status written = inventory::WriteStoredFile(path, std::move(json));
  return written.ok() ? "" : written.error().message();
}

}  // namespace

Journal::Journal(const config::Settings& settings)
    : directory_(settings.plugin.socket_dir),
      boot_id_(inventory::ReadBootId(os::HostFs(settings.common.host_root))) {}

std::optional<Journal::Release> Journal::LoadRelease(WallTime now) {
  const doc::Value json = ReadJournalFile(directory_ / kReleaseFile);
  const auto since = ParseWallTime(json.TextAt("since"));
  const auto until = ParseWallTime(json.TextAt("until"));
  const bool same_boot = !boot_id_.empty() && json.TextAt("bootId") == boot_id_;
  if (!since || !same_boot || (until && *until <= now)) return std::nullopt;
  release_end_ = until;
  return Release{*since, until};
}

void Journal::SaveRelease(const std::optional<Release>& release) {
  release_end_ = release ? release->until : std::nullopt;
  doc::Value json;
  if (release) {
    json = doc::MapOf({{"bootId", boot_id_},
                       {"since", FormatWallTime(release->since)},
                       {"until", report::TimeOf(release->until)}});
  }
  release_error_ = WriteJournalFile(directory_ / kReleaseFile, std::move(json));
}

std::vector<report::Change> Journal::LoadChanges() const {
  return report::ChangesFromJson(ReadJournalFile(directory_ / kChangesFile).At("changes"));
}

void Journal::SaveChanges(const std::vector<report::Change>& changes) {
  std::error_code error;  // a missing directory has its own condition
  if (changes == saved_ || !std::filesystem::is_directory(directory_, error)) return;
  changes_error_ = WriteJournalFile(directory_ / kChangesFile,
                                    doc::MapOf({{"changes", report::ToJson(changes)}}));
  if (changes_error_.empty()) saved_ = changes;
}

std::vector<Condition> Journal::conditions() const {
  const std::string& error = release_error_.empty() ? changes_error_ : release_error_;
  if (error.empty()) return {};
  return {{.reason = Reason::kJournalNotSaved,
           .message = "a restart may forget `ndp release` and the recent changes: " + error,
           .next_step =
               "check that file, and that the kubelet's device-plugins directory is writable"}};
}

}  // namespace ndp::app
