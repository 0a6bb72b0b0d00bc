// The resets of a node, in a file that all its instances share. So each of them withholds a GPU
// that waits, and the next one knows what a killed one has left. If the file is deleted, its
// last content counts. Any thread; copies share that content.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/result.h"
#include "store/file.h"

namespace ndp::maintenance {

enum class ResetState { kNone, kWaiting, kRunning, kDone, kFailed };

// The last reset of a GPU. A reboot ends all of it except `automatic`.
struct ResetRecord {
  std::string id;
  ResetState state = ResetState::kNone;
  bool restore_persistence = false;  // set before the mode is turned off, until it is on again
  bool interrupted = false;          // an automatic reset has lost the driver with the mode off
  std::string error;
  std::optional<MonoTime> reset_at;  // when nvidia-smi last succeeded
  std::optional<MonoTime> ended;
  std::vector<WallTime> automatic;  // the last attempts of autoReset
};
using ResetRecords = std::map<std::string, ResetRecord>;  // by UUID

class ResetFile {
 public:
  // Others hold the lock only for one write.
  static constexpr Duration kLockPatience = std::chrono::seconds(1);

  explicit ResetFile(const store::Place& place) : file_(store::Id::kResets, place) {}

  const store::File& file() const { return file_; }
  Result<ResetRecords> Read() const;
  // Reads, changes, writes and syncs under a lock. If `change` fails, nothing is written.
  // kUnavailable: another instance has the lock. The loop must not have patience.
  Status Change(const std::string& gpu, const std::function<Status(ResetRecord&)>& change,
                Duration patience = {}) const;
  // Changes nothing. For StoredFile, which writes a deleted file again.
  store::File::Change Unchanged() const;

 private:
  struct LastSeen {
    Mutex mutex;
    ResetRecords records NDP_GUARDED_BY(mutex);
  };

  // The last seen records if `json` is null, which means that the file is missing.
  ResetRecords RecordsOf(const doc::Value& json) const;
  ResetRecords FromDoc(const doc::Value& json) const;
  doc::Value ToDoc(const ResetRecords& records) const;

  store::File file_;
  std::shared_ptr<LastSeen> last_seen_ = std::make_shared<LastSeen>();
};

}  // namespace ndp::maintenance
