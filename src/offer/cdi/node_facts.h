// What the node has for giving a container its GPU. Each fact is yes, no or unseen: a pod sees the
// node's files only if it mounts them. delivery.h decides from these facts. One thread.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "cdi/container_runtime.h"
#include "cdi/device_nodes.h"
#include "cdi/hook_program.h"
#include "cdi/persistence_daemon.h"
#include "config/settings.h"
#include "inventory/machine_state.h"

namespace ndp::cdi {

// NVIDIA's container toolkit. All paths are those on the node.
struct Toolkit {
  Fact has_runtime = Fact::kUnseen;  // the program nvidia-container-runtime
  std::string config_file;           // empty if there is none
  std::string config_error;          // why that cannot be read
  // How a container without privileges may name its GPUs to that runtime.
  Fact accepts_variable = Fact::kUnseen;
  Fact accepts_mounts = Fact::kUnseen;
  bool needs_own_cdi_files = false;  // in its mode `cdi`
  bool knows_only_all = false;       // those of the GPU Operator have no single GPU
  Fact is_legacy = Fact::kUnseen;    // whether that runtime uses the hook nvidia-container-cli
  bool prefers_crun = false;         // that runtime calls crun instead of runc

  Fact has_hook = Fact::kUnseen;
  std::string hook_path;            // the setting, unless the program was found elsewhere
  std::optional<HookProgram> hook;  // not set if it is unseen, or not recognised
  bool hook_lacks_ldconfig = false;
};

struct NodeFacts {
  inventory::Platform platform = inventory::Platform::kUnknown;
  bool sees_node = false;      // whether this process sees the node's /
  bool lacks_runtime = false;  // this process is in no container, and finds no runtime's socket
  ContainerRuntime runtime;
  Toolkit toolkit;

  // Whether NVIDIA's runtime has put the driver into our own container. Unseen outside of one.
  Fact injected = Fact::kUnseen;
  std::string injected_library;
  bool has_only_injected_driver = false;  // the driver root has none

  // Whether the node has the driver in --driver-root, and the device nodes in --dev-root.
  Fact has_driver_root = Fact::kUnseen;
  Fact has_dev_root = Fact::kUnseen;
  std::string found_driver_root, found_dev_root;  // where they are instead; may be empty
  DevView dev;
  // Whether the driver has libcuda in the version of its NVML. Debian has it in another package.
  Fact has_libcuda = Fact::kUnseen;
  std::string libcuda;  // the file's name

  Fact reads_cdi_directory = Fact::kUnseen;  // whether the runtime reads --cdi-spec-dir

  std::optional<std::string> cgroup_controllers;  // not set without cgroup v2
  bool driver_avoids_dmem = false;                // by the registry key RmMemacctMode
  // The PCI addresses of the GPUs that nvidia-persistenced holds. Read only for memory limits.
  std::set<std::string> persistent_gpus;
};

// The version of NVIDIA's container toolkit: "1.17.8". Empty if it cannot be seen.
std::string ToolkitVersion(const config::Common& common);
// The directories in which this process may see the node's /.
std::vector<std::string> PossibleNodeRoots(const config::Common& common);
// Where this process sees the node's /. Not set if it does not.
std::optional<os::HostFs> FindNodeRoot(const config::Common& common);

class NodeFactsReader {
 public:
  // Reads a few small files each time, and the hook program if it has changed. It remembers where
  // the node is, and the toolkit's last readable settings.
  NodeFacts Read(const config::Settings& settings, inventory::Platform platform,
                 const ContainerRuntime& runtime = {});

 private:
  void ReadLibcuda(const config::Common& common, NodeFacts& facts);

  std::string node_root_;
  Toolkit toolkit_;
  HookProgramReader hook_program_;
  PersistenceDaemon persistence_;
  // The search is slow, so what it has found counts while both files are there.
  struct Libraries {
    std::string root, nvml, cuda;
  };
  std::optional<Libraries> libraries_;
};

// Whether these settings have a memoryLimit for time-sliced shares of any resource.
bool LimitsTimeSlicedShares(const config::Settings& settings);
// Whether these settings can give a container a memory limit, which needs persistence mode.
bool MayLimitMemory(const config::Settings& settings);

}  // namespace ndp::cdi
