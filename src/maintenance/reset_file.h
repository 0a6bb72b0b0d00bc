// The resets of a node, in a file that all its instances share. So each of them withholds a GPU
// that waits, and the next one knows what a killed one has left. Any thread.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"

namespace ndp::maintenance {

enum class ResetState { kNone, kWaiting, kRunning, kDone, kFailed };

// The last reset of a GPU. A reboot ends all of it except `automatic`.
struct ResetRecord {
  std::string id;
  ResetState state = ResetState::kNone;
  bool restore_persistence = false;  // set before the mode is turned off, until it is on again
  std::string error;
  std::optional<MonoTime> reset_at;  // when nvidia-smi last succeeded
  std::optional<MonoTime> ended;
  std::vector<WallTime> automatic;  // the last attempts of autoReset
};
using ResetRecords = std::map<std::string, ResetRecord>;  // by UUID

class ResetFile {
 public:
  ResetFile(std::filesystem::path directory, std::string boot_id)
      : directory_(std::move(directory)), boot_id_(std::move(boot_id)) {}

  Result<ResetRecords> Read() const;
  // Reads, changes and writes under a lock. If `change` fails, nothing is written.
  Status Change(const std::string& gpu, const std::function<Status(ResetRecord&)>& change) const;

 private:
  std::filesystem::path directory_;
  std::string boot_id_;
};

}  // namespace ndp::maintenance
