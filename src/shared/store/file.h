// Reads and writes a file of the table, by the rules of its row. Any thread. A part that keeps its
// state in such a file uses StoredFile, which also tries again.
//
// A power failure must not damage a lasting file, and a device list must not wait for the disk. So
// a file with a spare is replaced at once and synced later: until then its spare has the old
// content. Other lasting files are synced before they replace the old one.
#pragma once

#include <filesystem>
#include <functional>
#include <string>

#include "base/clock.h"
#include "base/result.h"
#include "doc/value.h"
#include "os/file.h"
#include "store/table.h"

namespace ndp::store {

struct Place {
  std::filesystem::path plugins;  // the kubelet's directory
  std::string boot_id;            // empty if it cannot be read
};
Place PlaceOf(const std::filesystem::path& plugins, const std::filesystem::path& host_root);
inline constexpr char kNoBootId[] = "the node's boot id cannot be read; check --host-root";

// The content of a file is a map, or a text if its format is not JSON. Null means no file.
class File {
 public:
  // Makes the new content. `stored` is null if the last writer counts. After an error, nothing is
  // written.
  using Change = std::function<Result<doc::Value>(const doc::Value& stored)>;

  File(Id id, const Place& place) : File(id, place, place.plugins / RowOf(id).name) {}
  // For a file that the configuration can move. With an empty path, nothing is stored.
  File(Id id, Place place, std::filesystem::path path);

  const Row& row() const { return *row_; }
  const Place& place() const { return place_; }
  const std::filesystem::path& path() const { return path_; }

  // kUnsupported: it has a version that we do not know. kInvalidArgument: it is damaged.
  Result<doc::Value> Read() const;
  bool IsOfThisBoot(const doc::Value& content) const;

  // Both return whether the content has changed. kUnavailable: another instance has the lock. The
  // loop must not wait for it, so only other threads may have patience.
  Result<bool> Update(const Change& change, Duration patience = {}) const;
  Result<bool> Write(const doc::Value& content) const;

  bool SpareIsOutdated() const;
  // Syncs what Update has not, and then renews the spare. Waits for the disk.
  Status Sync() const;

 private:
  std::filesystem::path SparePath() const;  // empty if there is none

  const Row* row_;
  Place place_;
  std::filesystem::path path_;
};

// Reads a JSON file that has "version": 1. Null if there is none; errors as File::Read.
Result<doc::Value> ReadJson(const std::filesystem::path& path);

// Calls `lock` until it gives something else than kUnavailable, or the time is over. It sleeps.
Result<os::FileLock> AwaitLock(const std::function<Result<os::FileLock>()>& lock,
                               Duration patience);

// Before the files are read: puts back what a kubelet has deleted or a power failure has damaged,
// and removes what killed writers have left.
void Recover(const std::filesystem::path& plugins);
// Before the program ends: Sync for each file whose spare is outdated.
void SyncAll(const std::filesystem::path& plugins);

}  // namespace ndp::store
