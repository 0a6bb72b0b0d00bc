// Reads the host's files under a root directory, such as "/" or "/host", or a test's directory. All
// paths are absolute and relative to that root. Any thread.
#pragma once

#include <cstdint>
#include <filesystem>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace ndp::os {

struct DeviceNode {
  unsigned major = 0;
  unsigned minor = 0;
  unsigned mode = 0;  // permission bits
  unsigned gid = 0;
  bool operator==(const DeviceNode&) const = default;
};

class HostFs {
 public:
  explicit HostFs(std::filesystem::path root = "/");

  const std::filesystem::path& root() const { return root_; }
  // The root and the path together. ".." cannot leave the root.
  std::filesystem::path Path(std::string_view path) const;

  // The whole file. kInvalidArgument if it is larger than `limit`.
  Result<std::string> Read(std::string_view path, std::size_t limit = 4 << 20) const;
  // The names in a directory, sorted.
  Result<std::vector<std::string>> List(std::string_view path) const;
  bool Exists(std::string_view path) const;
  bool IsDirectory(std::string_view path) const;

  // A character device. kInvalidArgument if the file is something else. Tests may not be allowed to
  // create device nodes. So under a root other than "/", a file `dev.list` in the root can list
  // them, in lines "path c major minor mode-octal gid".
  Result<DeviceNode> Device(std::string_view path) const;
  // The names of the character devices in a directory, also those in `dev.list`, sorted.
  std::vector<std::string> Devices(std::string_view directory, std::string_view prefix = "") const;

 private:
  std::filesystem::path root_;
};

}  // namespace ndp::os
