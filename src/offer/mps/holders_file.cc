#include "mps/holders_file.h"

#include <algorithm>
#include <filesystem>
#include <vector>

#include "doc/fields.h"
#include "doc/value.h"
#include "os/host_fs.h"
#include "resources/pod_devices.h"
#include "store/file.h"
#include "store/table.h"

namespace ndp::mps {
namespace {

struct HoldersFormat {
  static void Fields(auto& io, doc::Is<GpuHolder> auto& holder) {
    io("uid", holder.uid);
    io("gpu", holder.gpu);
    io("pipe", holder.pipe);
  }
};

// An older kubelet deletes the file when it starts, and only the plugin can restore it.
Result<doc::Value> ReadFileOrSpare(store::Id id, const store::Place& place) {
  const auto is_emptied = [&place] { return !os::HostFs(place.plugins).Exists(store::kSpareMark); };
  const bool was_emptied = is_emptied();
  NDP_TRY(doc::Value content, store::File(id, place).Read());
  if (!content.is_null() || !(was_emptied || is_emptied())) return content;
  return store::File(id, place, place.plugins / store::kSpareDirectory / store::RowOf(id).name)
      .Read();
}

// The UIDs in the kubelet's checkpoint and in `.ndp-claims`.
Result<std::set<std::string>> ReadHolderUids(const config::Settings& settings) {
  const store::Place place = store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root);
  std::set<std::string> uids;
  NDP_TRY(const doc::Value claims, ReadFileOrSpare(store::Id::kClaims, place));
  for (const doc::Value& claim : claims.At("claims").items()) uids.insert(claim.TextAt("uid"));
  const auto checkpoint = resources::ReadCheckpoint(place.plugins);
  if (!checkpoint.ok() && checkpoint.error().code() == Code::kNotFound) return uids;
  if (!checkpoint.ok()) return checkpoint.error();
  NDP_TRY(const auto decoded, resources::DecodeCheckpoint(*checkpoint));
  for (const resources::CheckpointEntry& entry : decoded.entries) uids.insert(entry.pod);
  return uids;
}

}  // namespace

void HoldersFile::Publish(const config::Settings& settings, std::set<GpuHolder> holders) {
  const store::Row& row = store::RowOf(store::Id::kHolders);
  const std::filesystem::path plugins = settings.plugin.socket_dir;
  const auto identify = [&] {
    const auto found = os::Identify(plugins / row.name);
    return found.ok() ? std::optional(*found) : std::nullopt;
  };
  // Another instance may have left an outdated list. StoredFile restores a deleted file.
  const auto present = identify();
  if (holders == holders_ && (!present || present == written_)) return;
  if (file_ == nullptr) {
    file_ = std::make_unique<store::StoredFile>(
        context_, store::File(row.id, store::PlaceOf(plugins, settings.common.host_root)));
  }
  holders_ = std::move(holders);
  file_->Save(doc::MapOf({{row.boot_key, file_->file().place().boot_id},
                          {"holders", doc::Write(HoldersFormat(), holders_)}}));
  written_ = identify();
}

std::optional<Condition> HoldersFile::trouble() const {
  return file_ == nullptr ? std::nullopt : file_->trouble();
}

std::vector<GpuHolder> ReadHolders(const config::Settings& settings) {
  const store::Place place = store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root);
  const doc::Value content = ReadFileOrSpare(store::Id::kHolders, place).value_or({});
  return doc::Read<std::vector<GpuHolder>>(HoldersFormat(), content.At("holders"));
}

std::set<std::string> ReadWaitingGpus(const config::Settings& settings,
                                      const std::set<std::string>& gpus) {
  if (gpus.empty()) return {};
  std::vector<GpuHolder> holders = ReadHolders(settings);
  std::erase_if(holders, [&gpus](const GpuHolder& holder) {
    return !holder.pipe.empty() || !gpus.contains(holder.gpu);
  });
  if (holders.empty()) return {};
  // After a rollback, nothing updates the file. An unreadable source frees no GPU.
  const auto uids = ReadHolderUids(settings);
  std::set<std::string> waiting;
  for (const GpuHolder& holder : holders) {
    if (!uids.ok() || uids->contains(holder.uid)) waiting.insert(holder.gpu);
  }
  return waiting;
}

bool AffectsWaitingGpus(std::string_view name) {
  return name == store::RowOf(store::Id::kHolders).name ||
         name == store::RowOf(store::Id::kClaims).name || name == resources::kCheckpoint ||
         name == store::kSpareMark;
}

}  // namespace ndp::mps
