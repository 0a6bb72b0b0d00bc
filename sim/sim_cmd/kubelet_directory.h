// What `ndp-sim kubelet` and `ndp-sim run` share.
#pragma once

#include <filesystem>

#include "base/result.h"
#include "os/file.h"
#include "sim_cmd/commands.h"
#include "sim_kubelet/kubelet.h"

namespace ndp::sim {

Result<Kubelet::Options> KubeletOptions(const SimOptions& options);

// Only one kubelet stand-in at a time may use D/kubelet. The lock ends with its process.
Result<os::FileLock> LockKubeletDirectory(const std::filesystem::path& dir);

}  // namespace ndp::sim
