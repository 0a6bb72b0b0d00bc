// SELinux labels of files that ndp makes for containers. Any thread.
#pragma once

#include <filesystem>

#include "base/result.h"
#include "os/host_fs.h"

namespace ndp::os {

// Lets every container use the file, directory or link, if the host has SELinux. A new file has the
// label of its directory, and that depends on which program has made the directory.
Status LabelForContainers(const HostFs& host, const std::filesystem::path& path);

}  // namespace ndp::os
