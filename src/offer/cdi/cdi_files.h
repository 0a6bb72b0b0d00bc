// Writes the CDI files that tell container runtimes what to put into a container for each device,
// and says which names runtimes can resolve now. Loop thread only.
//
// Files stay when the program ends: a container that restarts is resolved by its old names, without
// a new Allocate. Two instances (in a rolling update) share the files, and each keeps the names of
// the other.
#pragma once

#include <cstdint>
#include <filesystem>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "cdi/build.h"
#include "cdi/devices.h"
#include "cdi/driver_access.h"
#include "cdi/options.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file_snapshot.h"
#include "os/part_context.h"
#include "resources/inputs.h"

namespace ndp::cdi {

// What container runtimes can resolve now: the names are in files on disk.
struct Names {
  std::map<std::string, std::string, std::less<>> devices;  // UUID (or "all", "tegra") → name
  std::vector<std::string> extras;                          // handed out with every device
  bool offers_limits = true;  // false: only older pods have the names of shares

  // The names for 1, 2, … shares of a GPU with a memory limit. Empty if it has none.
  std::vector<std::string> OfShares(std::string_view uuid) const;
};

// The name of our file for a kind, "vendor/class".
std::string SpecFileName(std::string_view kind);

struct SpecFile;

class CdiFiles {
 public:
  explicit CdiFiles(os::PartContext deps) : deps_(std::move(deps)) {}
  CdiFiles(const CdiFiles&) = delete;
  CdiFiles& operator=(const CdiFiles&) = delete;

  // Reports the source "cdi". Null: another instance is writing; `changed` is called in a moment.
  // Call it a few times a minute even if nothing has changed: after a failure each call tries
  // again, and nothing tells us about new devices of GDRCopy and MOFED. The driver's files are
  // checked for changes with each new version of `access`.
  const Names* Update(const resources::Inputs& in, const DriverAccess& access);
  // For the start: another instance may hand out what the files have.
  void set_another_serves(bool serves) { another_serves_ = serves; }
  // Whether a file has our names, but not what we wrote for them.
  bool overwritten() const { return overwritten_; }
  // For when no other instance runs any more. The next update writes our content.
  void WriteAgain() { written_ = false; }

 private:
  bool WriteAll(const resources::Inputs& in);
  Status Write(const Spec& spec, const std::filesystem::path& file, const SpecFile* before,
               const resources::PodDevices& pods);
  void AddNames(const Spec& spec, const std::filesystem::path& file,
                const std::vector<SpecFile>& files);
  void AddNamesAfterFailure(const resources::Inputs& in, const Spec& spec, const Error& error,
                            const SpecFile* on_disk, const std::vector<SpecFile>& files);
  void Report(const resources::Inputs& in, const Delivery& delivery,
              const std::vector<Condition>& of_limits) const;

  os::PartContext deps_;
  bool another_serves_ = false;
  struct Basis {  // what built_ depends on, besides the driver's files
    std::shared_ptr<const inventory::MachineState> machine;
    CdiOptions options;
    ExtraClasses extras;
    std::string directory;
    std::string driver_root, host_root;  // as this process sees them
    bool operator==(const Basis&) const = default;
  };
  Basis basis_;
  std::uint64_t decision_ = 0;  // the version of DriverAccess for which built_ was checked
  Built built_;
  os::FileSnapshot searched_;  // the files from which built_ was made
  bool written_ = false;       // built_ is on disk
  // By kind: the device names that we have written. Others belong to another instance.
  std::map<std::string, std::set<std::string>> own_names_;
  std::map<std::string, std::size_t> own_hashes_;  // by kind: of the text that we have written
  bool overwritten_ = false;

  std::unique_ptr<os::DirectoryWatch> watch_;
  bool directory_changed_ = false;
  int lock_tries_ = 0;
  os::EventLoop::Handle lock_timer_;

  Names names_;
  std::vector<Condition> problems_;                         // of all devices
  std::map<std::string, Condition, std::less<>> troubles_;  // by ID, of devices without a name
};

}  // namespace ndp::cdi
