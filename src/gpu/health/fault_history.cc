#include "health/fault_history.h"

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <string_view>
#include <utility>

namespace ndp::health {
namespace {

constexpr Duration kHistorySaveDelay = std::chrono::milliseconds(20);
// Another instance can find a fault some polls before us.
constexpr Duration kTimeToSeeFault = std::chrono::minutes(5);

}  // namespace

FaultHistory::FaultHistory(const os::PartContext& context, store::File file,
                           std::function<void()> on_stored)
    : context_(context),
      on_stored_(std::move(on_stored)),
      file_(context, std::move(file)),
      incidents_(MergeIncidents({}, IncidentsFromDoc(file_.Load()), context.clock.Wall())) {
  for (const auto& [uuid, of_gpu] : incidents_) seen_failing_.insert(uuid);
  Watch();
}

void FaultHistory::Observe(const std::vector<Condition>& conditions,
                           const std::set<std::string>& working) {
  const WallTime now = context_.clock.Wall();
  const std::string& boot_id = file_.file().place().boot_id;
  const Incidents open = OpenIncidents(conditions, boot_id);
  Incidents next = MergeIncidents(incidents_, open, now);
  for (auto& [uuid, of_gpu] : next) {
    if (open.contains(uuid)) {
      seen_failing_.insert(uuid);
    } else if (working.contains(uuid)) {
      const bool was_seen = seen_failing_.erase(uuid) > 0;
      for (Incident& each : of_gpu) {
        if (each.ended || each.boot_id != boot_id) continue;
        if (was_seen || each.began < now - kTimeToSeeFault) each.ended = std::max(now, each.began);
      }
    }
  }
  Set(std::move(next));
}

void FaultHistory::Mark(const std::string& uuid, bool Incident::* flag) {
  if (!incidents_.contains(uuid)) return;
  Incidents next = incidents_;
  for (Incident& each : next.at(uuid)) each.*flag = true;
  Set(std::move(next));
  SaveNow();
}

void FaultHistory::Set(Incidents incidents) {
  if (incidents == incidents_) return;
  incidents_ = std::move(incidents);
  if (!save_soon_) save_soon_ = context_.loop.After(kHistorySaveDelay, [this] { SaveNow(); });
}

void FaultHistory::SaveNow() {
  if (!save_soon_) return file_.Flush();
  save_soon_.Cancel();
  file_.SaveMerged(Merging());
}

store::File::Change FaultHistory::Merging() const {
  return [this](const doc::Value& stored) {
    return IncidentsToDoc(
        MergeIncidents(incidents_, IncidentsFromDoc(stored), context_.clock.Wall()));
  };
}

void FaultHistory::MoveTo(store::File file) {
  if (file.path() == file_.file().path()) return;
  // These began while the boot ID was unreadable, and would otherwise count a second time.
  for (auto& [uuid, of_gpu] : incidents_) {
    for (Incident& each : of_gpu) {
      if (each.boot_id.empty()) each.boot_id = file.place().boot_id;
    }
  }
  file_.MoveTo(std::move(file));
  Watch();
}

void FaultHistory::Watch() {
  watch_.reset();
  const std::filesystem::path& path = file_.file().path();
  if (path.empty()) return;
  const auto read_soon = [this] { read_soon_ = context_.loop.After({}, [this] { ReadAgain(); }); };
  watch_ = context_.directories.Watch(
      path.parent_path(),
      [read_soon, ours = path.filename().string()](os::DirectoryChange, std::string_view name) {
        if (name.empty() || name == ours) read_soon();
      });
  read_soon();
}

void FaultHistory::ReadAgain() {
  const Incidents stored = IncidentsFromDoc(file_.file().Read().value_or({}));
  if (stored.empty()) return;
  Incidents merged = MergeIncidents(incidents_, stored, context_.clock.Wall());
  file_.KeepMerged(Merging());
  if (merged == incidents_) return;
  incidents_ = std::move(merged);
  on_stored_();
}

}  // namespace ndp::health
