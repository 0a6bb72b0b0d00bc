// The file `.ndp-holders`, in which the plugin tells `mps-control-daemon` who holds the GPUs. The
// exclusive compute mode would break the next CUDA process of a pod that does not use MPS.
#pragma once

#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/conditions.h"
#include "config/settings.h"
#include "os/file.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::mps {

struct GpuHolder {
  std::string uid;   // of a pod of the device plugin, or of a claim
  std::string gpu;   // UUID
  std::string pipe;  // the resource whose MPS pipe it has; empty if a container may have none
  auto operator<=>(const GpuHolder&) const = default;
};

// The plugin's side. Loop thread only.
class HoldersFile {
 public:
  explicit HoldersFile(os::PartContext context) : context_(std::move(context)) {}

  // Writes the file unless it is up to date. It is created for the node's first holder.
  void Publish(const config::Settings& settings, std::set<GpuHolder> holders);
  std::optional<Condition> trouble() const;

 private:
  const os::PartContext context_;
  std::unique_ptr<store::StoredFile> file_;  // null until it is needed
  std::set<GpuHolder> holders_;
  std::optional<os::FileIdentity> written_;
};

// Empty if the file is missing, unreadable or from an earlier boot. Any thread.
std::vector<GpuHolder> ReadHolders(const config::Settings& settings);
// Those of `gpus` (UUIDs) that one of these holders still has without an MPS pipe. Any thread.
std::set<std::string> ReadWaitingGpus(const config::Settings& settings,
                                      const std::set<std::string>& gpus);
// Whether that result depends on this entry of the kubelet's plugin directory.
bool AffectsWaitingGpus(std::string_view name);

}  // namespace ndp::mps
