// The files of a machine that is made from a recording of `ndp selftest --record`.
#pragma once

#include <filesystem>

#include "base/result.h"
#include "record/recording.h"
#include "sim_machine/files.h"

namespace ndp::sim {

Result<record::Recording> ReadRecording(const std::filesystem::path& file);

// The recording may come from anyone. So no link leads out of the root, devices are only lines in
// dev.list, and all that can be run or loaded is our own.
Result<Files> ReplayFiles(const record::Recording& recording);

}  // namespace ndp::sim
