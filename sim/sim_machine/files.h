// The files of a simulated machine that programs read on a GPU node: /dev, /proc, /sys and what the
// driver's package installs. All of them follow from the machine's state.
//
// Device nodes are made if that is permitted. They are also listed in `dev.list` beside /dev, which
// os::HostFs reads if there is no node: "/dev/nvidia0 c 195 0 0666 0" (major, minor, mode, group).
#pragma once

#include <filesystem>
#include <map>
#include <string>

#include "base/result.h"
#include "sim_state/state.h"

namespace ndp::sim {

struct File {
  enum class Kind {
    kText,
    kLink,       // `text` is the target
    kDirectory,  // made again if `text` changes
    kSocket,     // no process listens
    kDevice,
    kLibrary,        // the simulated libnvidia-ml.so.1 without the functions in `text`
    kReplayLibrary,  // the replay library with only the functions in `text`
    kCuda,           // the simulated libcuda.so.1
    kMpsControl,     // the stand-in for nvidia-cuda-mps-control
  };
  Kind kind = Kind::kText;
  std::string text;
  unsigned mode = 0444;
  unsigned major = 0, minor = 0, group = 0;  // of a device
  bool operator==(const File&) const = default;
};
using Files = std::map<std::string, File>;  // by path below the machine's root

Files FilesOf(const Machine& machine);
// Below the root. It is a regular file with the records of /dev/kmsg.
std::string KernelLogPath(const Machine& machine);

// Makes the changes between two states of the machine. Other files are left alone.
Status ReplaceFiles(const std::filesystem::path& root, const Files& before, const Files& after);

// A library that has only its SONAME.
std::string SharedObject(std::string_view soname);

// An /etc/ld.so.cache with these libraries, one path on each line.
std::string LoaderCache(std::string_view libraries);

// "0000:1b:00.0"
std::string PciId(const PciAddress& address);

}  // namespace ndp::sim
