// One pass over the driver's files and device nodes, and functions that add what it finds to a
// specification. One thread.
#pragma once

#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/path.h"
#include "cdi/options.h"
#include "cdi/spec.h"
#include "driver/roots.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"

namespace ndp::cdi {

using nvml::AppendOnce;
using nvml::DriverRoot;
using nvml::DriverSearch;
using nvml::IsPrintablePath;

class Discovery {
 public:
  // All arguments must outlive it.
  Discovery(const CdiOptions& options, const os::HostFs& driver, const os::HostFs& host)
      : options_(options),
        driver_(driver),
        host_(host),
        devices_(driver::DevicesRoot(options.driver_root, options.dev_root, driver, host)) {}

  const CdiOptions& options() const { return options_; }
  const DriverRoot& driver() const { return driver_; }
  const os::HostFs& host() const { return host_; }        // /sys and /proc
  const os::HostFs& devices() const { return devices_; }  // /dev

  // About what is left out.
  void Warn(std::string text) const { driver_.Note(std::move(text)); }
  const std::vector<std::string>& warnings() const { return driver_.notes(); }

 private:
  const CdiOptions& options_;
  DriverRoot driver_;
  const os::HostFs& host_;
  os::HostFs devices_;
};

// Where the host has a file of the driver.
std::string HostPath(const Discovery& discovery, std::string_view path);
// The mount is at the same path in the container, unless `container_path` is given.
void AddMount(const Discovery& discovery, std::string_view path, Edits& edits,
              std::string_view container_path = "");

// Adds the character device at `path`. The errors are those of HostFs::Device.
Status AddDeviceNode(const Discovery& discovery, const std::string& path, Edits& edits);
// Adds those of `paths` that exist.
void AddExistingNodes(const Discovery& discovery, const std::vector<std::string>& paths,
                      Edits& edits);
// The nodes that every container with a GPU needs.
void AddControlNodes(const Discovery& discovery, Edits& edits);
// Character devices in `directory`, by name. A pattern without `*` is not looked up.
std::vector<std::string> GlobDevices(const Discovery& discovery, std::string_view directory,
                                     std::string_view pattern);

// Hooks: what NVIDIA's hook program (nvidia-cdi-hook or nvidia-ctk) does in a container just before
// it starts.
Hook MakeHook(const CdiOptions& options, std::string_view name, std::vector<std::string> args);
// A line of a script: reads the container's state into $state. A node may have no program but sh.
inline constexpr char kReadState[] =
    R"(state=; while read -r line || [ -n "$line" ]; do state=$state$line; done)"
    "\n";
// Runs a script in the node's shell. Its arguments are `args`, and then the hook's command.
Hook InScript(const Hook& hook, const std::string& script,
              const std::vector<std::string>& args = {});
// It is left out if it is disabled, or if the program does not know one of its flags.
void AddHook(const Discovery& discovery, std::string_view name, std::vector<std::string> args,
             Edits& edits);
// Makes symbolic links, each of them a SymlinkArg.
void AddSymlinkHook(const Discovery& discovery, const std::vector<std::string>& links,
                    Edits& edits);
std::string SymlinkArg(std::string_view target, std::string_view path);
// Tells the container's loader in which directories the libraries among `files` are.
void AddLdcacheHook(const Discovery& discovery, const std::vector<std::string>& files,
                    Edits& edits);

}  // namespace ndp::cdi
