// What a container needs to use its devices: variables, mounts, device nodes and CDI names. It does
// not depend on the form of Allocate. A claim has all of this in its CDI file instead. Pure, any
// thread.
#pragma once

#include <cstddef>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "cdi/cdi_files.h"
#include "cdi/driver_access.h"
#include "cdi/spec.h"
#include "ledger/ledger.h"
#include "resources/inputs.h"
#include "resources/resources.h"

namespace ndp::deviceplugin {

// Strategy volume-mounts: NVIDIA's runtime reads the names of the files that are mounted here.
inline constexpr std::string_view kDeviceMounts = "/var/run/nvidia-container-devices";

// How containers get their devices: the settings, resolved for one resource.
struct EditOptions {
  bool envvar = true;
  bool volume_mounts = false;
  bool cdi_annotations = false;
  bool cdi_cri = false;
  // With CDI alone. Older versions of CRI-O let the image's NVIDIA_VISIBLE_DEVICES win over CDI's.
  bool voids_variable = false;
  // Strategy driver-mounts: the driver's files, one list for all resources. Null: another strategy.
  std::shared_ptr<const std::vector<cdi::Mount>> driver_mounts;

  // Whether an answer has all GPUs of its container. It may not, if the node has another resource.
  bool has_all_devices = false;

  bool ids_by_index = false;  // device-id-strategy
  // False while GPUs come or go: an index may mean another GPU then, so nothing is handed out by
  // index until the next scan is done.
  bool indices_valid = true;

  bool pass_device_specs = false;
  std::string dev_root = "/";              // on the host
  std::vector<std::string> control_nodes;  // container paths; those that exist

  bool gdrcopy = false;
  bool gds = false;
  bool mofed = false;
  std::vector<int> imex_channels;

  std::string mps_root;  // on the host; for units that are shared by MPS
  bool fail_requests_greater_than_one = false;

  std::vector<std::string> cdi_extras;  // qualified names, handed out with every device
  std::string cdi_annotation_prefix = "cdi.k8s.io/";

  bool operator==(const EditOptions&) const = default;
};
EditOptions OptionsOf(const resources::Inputs& in, const resources::Resource& resource,
                      const cdi::Names& names, const cdi::DriverAccess& access);

// One NVML device of the resource: a GPU or a MIG device, behind one id or several replicas.
struct Unit {
  std::string uuid;
  std::string index;  // "3", "3:1"
  int gpu = 0;        // position of the (parent) GPU in the pair scores
  int replicas = 0;   // 0: not shared
  bool mig = false;
  std::optional<resources::MpsShare> mps;  // set if its replicas are clients of an MPS daemon
  bool healthy = true;
  int concerns = 0;                       // see ledger::DeviceRow
  bool programs_died = false;             // see inventory::Gpu
  bool in_maintenance = false;            // then no container gets it
  bool claimed = false;                   // nor then
  std::string cdi_name;                   // qualified; empty: container runtimes cannot resolve it
  std::vector<std::string> device_nodes;  // container paths
  // With a memory limit: instead of cdi_name, the names for 1, 2, … shares.
  std::vector<std::string> limited_cdi_names;
  std::optional<cdi::Mount> profile;  // for a container with no other GPU

  bool operator==(const Unit&) const = default;
};
Unit UnitOf(const resources::Inputs& in, const resources::Device& device,
            const ledger::DeviceRow& row, const cdi::Names& names, const cdi::DriverAccess& access);

// What a container gets of one unit.
struct Grant {
  const Unit* unit = nullptr;
  std::size_t shares = 1;  // of its replicas
};

struct ContainerEdits {
  struct Mount {
    std::string container_path, host_path;
    bool read_only = false;
  };
  struct DeviceNode {
    std::string container_path, host_path;
  };
  std::map<std::string, std::string> env;
  std::vector<Mount> mounts;
  std::vector<DeviceNode> device_nodes;  // for reading and writing
  std::vector<std::string> cdi_names;    // qualified
};

// `grants`: each unit once, in the order in which the container will see them.
//
// kInvalidArgument: more shares than there are memory limits for. kUnavailable: the container would
// get no GPU or the wrong one.
Result<ContainerEdits> EditsFor(const std::string& resource, const EditOptions& options,
                                std::span<const Grant> grants);

}  // namespace ndp::deviceplugin
