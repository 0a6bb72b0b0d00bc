// Asks a plugin for its devices as the kubelet does.
#pragma once

#include <filesystem>
#include <map>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"

namespace ndp::selftest {

// The answer to Allocate for one device.
struct DeviceAnswer {
  bool healthy = false;  // if not, it was not asked for
  std::string error;
  std::map<std::string, std::string> variables;
  std::map<std::string, std::string> mounts, device_nodes;  // host paths by container path
};
using DeviceAnswers = std::map<std::string, DeviceAnswer>;  // by device ID

// Also checks that each number of Healthy devices is preferred and allocated. Uses a child.
Result<DeviceAnswers> AskForEachDevice(const std::filesystem::path& sockets,
                                       const std::vector<std::string>& resources, Duration limit);

}  // namespace ndp::selftest
