// The content of health.stateFile: the health of GPUs, and the fences of operators. Instances share
// it: each merges its state with that of the file. Pure, any thread.
#pragma once

#include <map>
#include <string>

#include "doc/value.h"
#include "health/fences.h"
#include "health/gpu_record.h"

namespace ndp::health {

struct SavedState {
  std::string boot_id;
  // "DEVICE:INODE" of /sys/module/nvidia. If it is empty, .ndp-module has the inode.
  std::string module;
  std::map<std::string, GpuRecord> gpus = {};  // by UUID
  FencesByUuid fences = {};
  FencePins pins = {};
  bool operator==(const SavedState&) const = default;
};

doc::Value ToDoc(const SavedState& state);
// Version 1 has two formats, and this reads both.
SavedState FromDoc(const doc::Value& document);

// After a reboot only the fences count.
SavedState OfBoot(SavedState state, const std::string& boot_id);
// The later record and the later fence of each GPU, without records of another boot.
SavedState Merge(const SavedState& file, const SavedState& ours);

}  // namespace ndp::health
