// What the plugin leaves on a node when it is uninstalled, and how to remove it.
#pragma once

#include <filesystem>
#include <string>
#include <vector>

#include "base/result.h"

namespace ndp::cli {

struct CleanupOptions {
  std::filesystem::path plugin_directory;  // of the kubelet, with the sockets of device plugins
  std::filesystem::path cdi_directory;
  bool force = false;  // even if pods hold devices
};

// Removes the CDI files, saved state and dead sockets of the plugin, and adds their paths to
// `removed`. Removes nothing and returns an error if an instance is running, or if a pod holds a
// device: a container that restarts needs the CDI files.
Status CleanUp(const CleanupOptions& options, std::vector<std::string>& removed);

}  // namespace ndp::cli
