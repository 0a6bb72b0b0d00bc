// `ndp selftest`, after its command line has been read. See docs/selftest.md.
//
// The main process starts no thread and never calls the driver. It forks a child for all that may
// hang or crash, so that it can always give a verdict.
#pragma once

#include <filesystem>
#include <string>

#include "base/clock.h"
#include "config/settings.h"
#include "selftest/checklist.h"

namespace ndp::selftest {

struct SelftestOptions {
  config::Common common;                    // its roots
  std::filesystem::path kubelet_directory;  // of the node's own plugins; only read
  bool in_pod = false;                      // a pod that has got its GPUs from a plugin
  Duration limit{};                         // of one step
  std::string change;                       // the GPU to reset and divide; empty: none
  std::string even_if_used;                 // the GPU whose processes do not count
  bool dry_run = false;
  bool is_recorded = false;
  bool only_queries = false;  // run no CUDA kernel, because other pods may use the GPUs
};

void RunChecks(const SelftestOptions& options, Checklist& list);

}  // namespace ndp::selftest
