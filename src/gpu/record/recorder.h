// Records what a command asks of NVML, and which files of the node it reads.
#pragma once

#include <filesystem>
#include <functional>
#include <string>
#include <vector>

#include "base/result.h"
#include "record/journal.h"

namespace ndp::record {

struct RecorderOptions {
  std::filesystem::path file;
  Roots roots;
  std::string program;                    // with its version
  std::vector<doc::Value> observed = {};  // see Recording
  bool gzip = false;
};

// Runs `command` in a child process, and returns its exit status. This process never touches the
// driver, and writes the file about once a second. So the file is there whatever happens to the
// child. Call it before any thread starts.
Result<int> RunRecorded(const RecorderOptions& options, const std::function<int()>& command);

// For the start of main: if a recorded process has started this one, it is recorded too.
void JoinRecording();

}  // namespace ndp::record
