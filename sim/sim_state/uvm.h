// A fatal error of nvidia-uvm. From then on, each open of its device node fails with EIO. That is
// read from the source of NVIDIA's open kernel modules, and was not seen on a real machine.
#pragma once

#include <filesystem>
#include <system_error>

namespace ndp::sim {

// This file exists below the machine's root from the error until the module is unloaded.
inline constexpr char kUvmFailedPath[] = ".ndp-sim/uvm-failed";

// `path` is anywhere below the machine's root.
inline bool UvmHasFailed(std::filesystem::path path) {
  for (std::error_code ignored;; path = path.parent_path()) {
    if (std::filesystem::exists(path / kUvmFailedPath, ignored)) return true;
    if (!path.has_relative_path()) return false;
  }
}

}  // namespace ndp::sim
