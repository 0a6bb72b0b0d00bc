// The file that keeps the health of GPUs, and the fences of operators, over a restart of the
// program. Instances can share it: each merges its state with that of the file. After a reboot only
// the fences count.
#pragma once

#include <filesystem>
#include <map>
#include <optional>
#include <string>

#include "base/result.h"
#include "doc/value.h"
#include "health/gpu_record.h"

namespace ndp::health {

inline constexpr char kStateNotSavedNextStep[] =
    "make the directory of health.stateFile writable; if a later release has written the file, use "
    "that release or remove the file";

// Set by `ndp health fence`: the GPU is Unhealthy until a person lifts the fence.
struct Fence {
  std::string reason;
  std::optional<WallTime> until;
  WallTime changed{};   // if two instances have a fence for the GPU, the later one counts
  bool lifted = false;  // kept, so that another instance does not bring the fence back

  bool holds(WallTime now) const { return !lifted && (!until || now < *until); }
  bool operator==(const Fence&) const = default;
};

// For health.fencesFile: the UUID that an index or a PCI address meant when its fence was new.
using FencePins = std::map<std::string, std::string>;

struct SavedState {
  std::string boot_id;
  std::string module;  // identifies the loaded nvidia module; a new one means a reset
  std::map<std::string, GpuRecord> gpus = {};  // by UUID
  std::map<std::string, Fence> fences = {};    // by UUID
  FencePins pins = {};
  bool operator==(const SavedState&) const = default;
};

doc::Value ToDoc(const SavedState& state);
// Version 1 has two formats, and this reads both.
SavedState FromDoc(const doc::Value& document);

// The later record and the later fence of each GPU, without records of another boot.
SavedState Merge(const SavedState& file, const SavedState& ours);

class StateFile {
 public:
  StateFile(std::filesystem::path path, std::string boot_id)
      : path_(std::move(path)), boot_id_(std::move(boot_id)) {}

  // Empty if there is no file.
  Result<SavedState> Load() const;
  // Merges `ours` with the file, writes the result and returns it. kUnavailable: another instance
  // is writing; try again soon. kUnsupported: the file has a version that we do not know.
  Result<SavedState> Store(const SavedState& ours) const;

 private:
  std::filesystem::path path_;
  std::string boot_id_;
};

}  // namespace ndp::health
