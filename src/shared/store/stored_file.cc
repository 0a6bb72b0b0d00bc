#include "store/stored_file.h"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <utility>

#include "base/log.h"

namespace ndp::store {
namespace {

// It doubles after each failure.
constexpr Duration kFirstRetry = std::chrono::milliseconds(200);
constexpr int kMaxDoublings = 6;
// Another instance has the lock only for a moment, unless it was stopped meanwhile.
constexpr int kQuietLockFailures = 5;
// A program that removes the whole directory must be able to finish.
constexpr Duration kRewriteDelay = std::chrono::milliseconds(500);
// A sync makes the disk busy, and the kubelet writes its checkpoint when it gets our list.
constexpr Duration kSyncDelay = std::chrono::milliseconds(100);
constexpr Duration kSyncRetry = std::chrono::seconds(10);

bool IsMissing(const std::filesystem::path& path) {
  std::error_code error;
  return !std::filesystem::exists(path, error) && !error;
}

// Null for no file, so that we never remove one that another instance writes later.
File::Change Replacing(doc::Value content) {
  if (content.is_null()) return nullptr;
  return [content = std::move(content)](const doc::Value&) { return content; };
}

}  // namespace

Condition NotSaved(const Row& row, const std::string& why) {
  return {.reason = row.reason,
          .message = fmt::format("{}: {}", row.consequence, why),
          .next_step =
              "make the directory of that file writable, and check the disk; if a later release "
              "has written the file, use that release or remove the file"};
}

StoredFile::StoredFile(os::PartContext context, File file)
    : context_(std::move(context)), file_(std::move(file)) {
  Watch();
}

void StoredFile::MoveTo(File file) {
  if (file.path() == file_.path()) return;
  file_ = std::move(file);
  Watch();
  if (change_) Write();
}

void StoredFile::Watch() {
  watch_.reset();
  if (file_.path().empty()) return;
  watch_ = context_.directories.Watch(
      file_.path().parent_path(), [this](os::DirectoryChange, std::string_view name) {
        if (name.empty() || name == file_.path().filename().native()) OnDirectoryChange();
      });
  OnDirectoryChange();
}

void StoredFile::OnDirectoryChange() {
  // A person who replaces the file does not renew the spare.
  if (file_.SpareIsOutdated()) SyncIn(kSyncDelay);
  if (!change_ || !IsMissing(file_.path())) return;
  write_timer_ = context_.loop.After(kRewriteDelay, [this] {
    // If a kubelet has emptied the directory, the spares also have what other instances wrote.
    Recover(file_.place().plugins);
    const bool replaces = file_.row().merge == Merge::kLastWriter;
    if (only_kept_ && replaces && failures_ == 0 && !IsMissing(file_.path())) {
      return write_timer_.Cancel();
    }
    Write();
  });
}

doc::Value StoredFile::Load() const {
  auto content = file_.Read();
  if (content.ok()) return *std::move(content);
  log::Warning("ignoring a stored file", {{"why", content.error().message()}});
  return {};
}

void StoredFile::SaveMerged(File::Change change) {
  change_ = std::move(change);
  only_kept_ = false;
  Write();
}

void StoredFile::Save(doc::Value content) { SaveMerged(Replacing(std::move(content))); }

void StoredFile::KeepMerged(File::Change change) {
  change_ = std::move(change);
  only_kept_ = true;
  if (!pending() && !file_.path().empty() && IsMissing(file_.path())) Write();
}

void StoredFile::Keep(doc::Value content) { KeepMerged(Replacing(std::move(content))); }

Status StoredFile::Try(const File::Change& change) {
  NDP_TRY(const bool written, file_.Update(change));
  if (written) SyncIn(kSyncDelay);
  return {};
}

void StoredFile::Flush() {
  if (pending()) Write();
}

void StoredFile::Write() {
  write_timer_.Cancel();
  const Status written = Try(change_ ? change_ : [](const doc::Value&) { return doc::Value(); });
  if (written.ok()) {
    failures_ = 0;
    return SetError(write_error_, "");
  }
  const Duration pause = kFirstRetry * (1 << std::min(failures_++, kMaxDoublings));
  write_timer_ = context_.loop.After(pause, [this] { Write(); });
  const Code why = written.error().code();
  if (why == Code::kUnavailable && failures_ <= kQuietLockFailures) return;
  // That the kubelet has not made its directory yet has a condition of its own.
  const bool early = why == Code::kNotFound && IsMissing(file_.place().plugins);
  SetError(write_error_, early ? "" : written.error().message());
}

void StoredFile::WhenSynced(std::function<void(const Status&)> done) {
  waiting_.push_back(std::move(done));
  sync_timer_.Cancel();
  SyncIn({});
}

void StoredFile::SyncIn(Duration delay) {
  if (!file_.row().spare && waiting_.empty()) return;
  sync_wanted_ = true;
  if (syncing_ != nullptr || sync_timer_) return;
  sync_timer_ = context_.loop.After(delay, [this] { StartSync(); });
}

void StoredFile::StartSync() {
  sync_timer_.Cancel();
  sync_wanted_ = false;
  syncing_ = std::make_shared<const bool>(true);
  auto finish = [this, alive = std::weak_ptr(syncing_),
                 waiting = std::exchange(waiting_, {})](const Status& synced) {
    if (alive.expired()) return;
    syncing_.reset();
    SetError(sync_error_, synced.ok() ? "" : synced.error().message());
    if (sync_wanted_) SyncIn(waiting_.empty() ? kSyncDelay : Duration());
    if (!synced.ok()) SyncIn(kSyncRetry);
    for (const auto& done : waiting) done(synced);
  };
  sync_thread_ = std::jthread(
      [file = file_, poster = context_.loop.poster(), finish = std::move(finish)]() mutable {
        poster.Post([synced = file.Sync(), finish = std::move(finish)] { finish(synced); });
      });
}

void StoredFile::SetError(std::string& error, std::string text) {
  if (error == text) return;
  error = std::move(text);
  context_.changed();
}

std::optional<Condition> StoredFile::trouble() const {
  const std::string& error = write_error_.empty() ? sync_error_ : write_error_;
  if (error.empty()) return std::nullopt;
  return NotSaved(file_.row(), error);
}

}  // namespace ndp::store
