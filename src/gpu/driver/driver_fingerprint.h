// Shows cheaply that GPUs, MIG devices or the driver have changed. An open session does not show
// it: it may keep returning devices that are gone.
#pragma once

#include <filesystem>
#include <map>
#include <string>

#include "os/host_fs.h"

namespace ndp::driver {

struct DriverFingerprint {
  std::map<std::string, std::string> parts;  // "MIG minors" and the content of that file

  // The name of the first part that differs; empty if all are equal.
  std::string Difference(const DriverFingerprint& other) const;
  // If not, an index may mean another GPU now.
  bool SameGpus(const DriverFingerprint& other) const;
  // Takes the GPUs from an earlier fingerprint.
  void KeepGpusOf(const DriverFingerprint& earlier);
};

// `host` has /proc, and `devices` has the /dev with the device nodes. Takes a few milliseconds.
DriverFingerprint ReadFingerprint(const os::HostFs& host, const os::HostFs& devices,
                                  const std::filesystem::path& library);

}  // namespace ndp::driver
