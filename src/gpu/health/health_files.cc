#include "health/health_files.h"

#include <chrono>
#include <filesystem>
#include <string_view>
#include <utility>

namespace ndp::health {
namespace {

// There may be a storm of faults.
constexpr Duration kSavePause = std::chrono::seconds(1);
// The time for `ndp health fence` to get from one instance to the next.
constexpr Duration kCommandDelay = std::chrono::seconds(1);

// Of "DEVICE:INODE".
std::string InodeOf(const std::string& module) { return module.substr(module.find(':') + 1); }

doc::Value ModuleToDoc(const std::string& inode, const store::Place& place) {
  return doc::MapOf({{"boot", place.boot_id}, {"inode", inode}});
}

// Only a damaged file is replaced. Otherwise its content is still there, and a new fence would
// fail.
Condition StateLost(const Error& why) {
  const bool damaged = why.code() == Code::kInvalidArgument;
  return {.reason = Reason::kStateLost,
          .message = std::string("faults and fences from before the start are ") +
                     (damaged ? "lost: " : "not in force: ") + why.message(),
          .next_step = damaged ? "fence GPUs again that must not be used; if no GPU is fenced or "
                                 "faulty, remove the file; then restart ndp"
                       : why.code() == Code::kUnsupported
                           ? "return to the later release that has written the file; or remove the "
                             "file, fence GPUs again that must not be used, and then restart ndp"
                           : "make the file readable, and then restart ndp"};
}

void MarkBootUnknown(std::map<std::string, GpuRecord>& gpus) {
  std::erase_if(gpus, [](const auto& each) { return each.second.healthy(); });
  for (auto& [uuid, record] : gpus) {
    record.updated = {};  // a time of another boot must not outdate anything
    for (Fault& fault : record.faults) fault.condition.boot_unknown = true;
    for (std::optional<Condition>& problem : record.problems) {
      if (problem) problem->boot_unknown = true;
    }
  }
}

}  // namespace

// Without a boot id, we could not tell whether a fault is from before a reboot.
store::File HealthFile(store::Id id, const store::Place& place, const config::Health& settings) {
  std::filesystem::path path = place.boot_id.empty() ? "" : settings.state_file;
  if (!path.empty() && id != store::Id::kHealth) path.replace_filename(store::RowOf(id).name);
  return {id, place, std::move(path)};
}

bool HasStalledGpu(const config::Settings& settings) {
  const store::Place place = store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root);
  const auto stored = HealthFile(store::Id::kHealth, place, settings.health).Read();
  const SavedState state = OfBoot(FromDoc(stored.value_or({})), place.boot_id);
  return std::ranges::any_of(
      state.gpus, [](const auto& each) { return each.second.HasStall() && !each.second.absent; });
}

HealthFiles::HealthFiles(const os::PartContext& context, const store::Place& place,
                         const config::Health& settings, Fences& fences,
                         std::function<HealthMemory()> current,
                         std::function<void(const HealthMemory&)> on_stored)
    : loop_(context.loop),
      directories_(context.directories),
      place_(place),
      settings_(settings),
      fences_(fences),
      current_(std::move(current)),
      on_stored_(std::move(on_stored)),
      state_(context, HealthFile(store::Id::kHealth, place, settings)),
      degraded_(context, HealthFile(store::Id::kDegraded, place, settings)),
      module_(context, HealthFile(store::Id::kModule, place, settings)) {
  const Result<doc::Value> stored =
      store::File(store::Id::kHealth, place, settings.state_file).Read();
  if (!stored.ok()) lost_ = stored.error();
  SavedState state = FromDoc(stored.value_or({}));
  stored_boot_id_ = state.boot_id;
  if (place.boot_id.empty()) {
    MarkBootUnknown(state.gpus);
  } else {
    state = OfBoot(std::move(state), place.boot_id);
  }
  fences_.Add(state.fences);
  fences_.set_pins(state.pins);
  saved_pins_ = std::move(state.pins);
  saved_.module = ModuleOf(state);
  if (settings.recovery.enabled) saved_.gpus = std::move(state.gpus);
  saved_.degraded = DegradedFromDoc(degraded_.Load());
  WatchStateFile();
}

std::string HealthFiles::ModuleOf(const SavedState& state) const {
  // If the state file names a module, .ndp-module may be older than the faults.
  if (!state.module.empty()) return InodeOf(state.module);
  if (!place_.boot_id.empty()) return module_.Load().TextAt("inode");
  const store::Place of_state{.plugins = place_.plugins, .boot_id = state.boot_id};
  return HealthFile(store::Id::kModule, of_state, settings_).Read().value_or({}).TextAt("inode");
}

void HealthFiles::WatchStateFile() {
  watch_.reset();
  const std::filesystem::path& file = state_.file().path();
  if (file.empty()) return;
  const auto look_soon = [this] { read_soon_ = loop_.After({}, [this] { OnStateFileChanged(); }); };
  watch_ = directories_.Watch(file.parent_path(), [look_soon, ours = file.filename().string()](
                                                      os::DirectoryChange, std::string_view name) {
    if (name.empty() || name == ours) look_soon();
  });
  look_soon();
}

void HealthFiles::OnStateFileChanged() {
  const SavedState state = OfBoot(FromDoc(state_.file().Read().value_or({})), place_.boot_id);
  if (settings_.recovery.enabled && state.gpus != saved_.gpus)
    on_stored_({.module = ModuleOf(state), .gpus = state.gpus});
  MoveModule(state.module);
  if (LaterFences(fences_.all(), state.fences) != fences_.all()) TakeFencesSoon(state.fences);
}

// A command misses an instance that is just starting. Not at once, because usually the command
// still arrives, and its answer must name the fence that it replaces.
void HealthFiles::TakeFencesSoon(const FencesByUuid& stored) {
  if (take_fences_) return;
  take_fences_ = loop_.After(kCommandDelay, [this, stored] {
    take_fences_.Cancel();
    fences_.Add(stored);
    SaveSoon();            // so that a lost file is written again
    OnStateFileChanged();  // there may have been another command
  });
}

void HealthFiles::MoveModule(const std::string& named) {
  if (named.empty() || module_.pending() || state_.pending()) return;
  // Otherwise the other instance has seen a new module before us, and its name must stay.
  if (InodeOf(named) == current_().module) state_.SaveMerged(Merging());
}

std::string HealthFiles::SaveModule(const std::string& inode) {
  if (inode.empty()) return "";
  module_.Save(ModuleToDoc(inode, place_));
  // A new fault must never be stored with an old module, or it would end at the next start.
  return module_.pending() ? "0:" + inode : "";
}

void HealthFiles::Configure(const config::Health& settings) {
  const bool moved = settings.state_file != settings_.state_file;
  settings_ = settings;
  if (moved) MoveFiles();
}

void HealthFiles::SetBootId(std::string boot_id) {
  place_.boot_id = std::move(boot_id);
  // What these keep for their files lacks the boot ID.
  module_.Save({});
  degraded_.Save({});
  saved_.degraded = {};
  MoveFiles();
  SaveSoon();
}

void HealthFiles::MoveFiles() {
  module_.MoveTo(HealthFile(store::Id::kModule, place_, settings_));
  state_.MoveTo(HealthFile(store::Id::kHealth, place_, settings_));
  state_.SaveMerged(Merging());
  degraded_.MoveTo(HealthFile(store::Id::kDegraded, place_, settings_));
  WatchStateFile();
}

HealthMemory HealthFiles::Current() const {
  HealthMemory memory = current_();
  if (!settings_.recovery.enabled) memory.gpus.clear();
  return memory;
}

doc::Value HealthFiles::Merged(const doc::Value& stored, const FencesByUuid& more) {
  const SavedState others = FromDoc(stored);
  fences_.Add(others.fences);
  HealthMemory ours = Current();
  return ToDoc(Merge(others, {.boot_id = place_.boot_id,
                              .module = SaveModule(ours.module),
                              .gpus = std::move(ours.gpus),
                              .fences = LaterFences(more, fences_.all()),
                              .pins = fences_.pins()}));
}

store::File::Change HealthFiles::Merging() {
  return [this](const doc::Value& stored) { return Merged(stored); };
}

void HealthFiles::SaveSoon() {
  if (posted_ != nullptr) return;
  posted_ = std::make_shared<const bool>(true);
  loop_.Post([this, alive = std::weak_ptr(posted_)] {
    if (!alive.expired()) Save();
  });
}

void HealthFiles::SaveNow() {
  pause_.Cancel();
  state_.Flush();
  Save();
  degraded_.Flush();
}

void HealthFiles::Save() {
  posted_.reset();
  HealthMemory now = Current();
  const bool changed = now.gpus != saved_.gpus || fences_.pins() != saved_pins_;
  if (changed && !pause_) {
    saved_.gpus = std::move(now.gpus);
    saved_pins_ = fences_.pins();
    state_.SaveMerged(Merging());
  } else if (changed) {
    return;
  } else if (!saved_.gpus.empty() || !fences_.all().empty() || !saved_pins_.empty()) {
    if (!now.module.empty()) module_.Keep(ModuleToDoc(now.module, place_));
    state_.KeepMerged(Merging());
  }
  if (changed || state_.pending()) {
    pause_ = loop_.After(kSavePause, [this] {
      pause_.Cancel();
      Save();
    });
  }
  // A record of the kernel log is dealt with only when its fault is saved.
  if (state_.pending()) return;
  if (now.degraded != saved_.degraded) {
    saved_.degraded = std::move(now.degraded);
    degraded_.Save(DegradedToDoc(saved_.degraded, place_.boot_id));
  } else if (saved_.degraded != SavedDegraded()) {
    degraded_.Keep(DegradedToDoc(saved_.degraded, place_.boot_id));
  }
}

Status HealthFiles::SetFence(const std::string& uuid, Fence fence) {
  if (state_.file().path().empty() && !fence.lifted) {
    return Error(
        Code::kUnsupported,
        std::string("fences are kept in the health state file, and there is none: ") +
            (settings_.state_file.empty() ? "health.stateFile is empty" : store::kNoBootId));
  }
  const FencesByUuid one = {{uuid, fences_.Dated(uuid, std::move(fence))}};
  NDP_TRY(state_.Try([&](const doc::Value& stored) { return Merged(stored, one); }));
  fences_.Add(one);
  state_.KeepMerged(Merging());
  return {};
}

std::vector<Condition> HealthFiles::conditions(std::optional<Condition> of_another_file) const {
  std::vector<Condition> conditions;
  if (lost_) conditions.push_back(StateLost(*lost_));
  std::optional<Condition> trouble = state_.trouble();
  if (place_.boot_id.empty() && !settings_.state_file.empty()) {
    trouble = store::NotSaved(state_.file().row(), store::kNoBootId);
  }
  if (!trouble) trouble = degraded_.trouble();
  if (!trouble) trouble = module_.trouble();
  if (!trouble) trouble = std::move(of_another_file);
  if (trouble) conditions.push_back(*std::move(trouble));
  return conditions;
}

}  // namespace ndp::health
