// What `mps-control-daemon` tells the plugin, which runs in another pod: files in the directory
// that both see. Any thread.
//
//   .lock                 locked as long as the program runs, so a killed one is noticed
//   .exclusive-gpus       the PCI addresses of the GPUs that it has put in the exclusive mode
//   .ready                exists while all resources are ready
//   .not-installed        exists if the driver lacks the programs of MPS
//   .status               what is wrong, if it is not about one resource
//   <resource>/.started   exists while the resource is ready; its GPUs
//   <resource>/.status    what is wrong, and the compute limit that the control daemon applies
#pragma once

#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "mps/spec.h"
#include "os/directory_watcher.h"
#include "os/file.h"
#include "os/part_context.h"
#include "resources/resources.h"

namespace ndp::mps {

inline constexpr const char* kExclusiveGpus = ".exclusive-gpus";

// Fails with kUnavailable if another instance of the program runs. Removes what a killed one has
// left.
Result<os::FileLock> LockRoot(const std::filesystem::path& root);
bool ProgramRuns(const std::filesystem::path& root);
// Whether the program has put the GPU in the exclusive compute mode, and has not restored it yet.
bool WasMadeExclusive(const std::filesystem::path& root, const std::string& pci_bus_id);

Status WriteStatus(const std::filesystem::path& root, const Spec& spec, bool ready, int percent,
                   const std::vector<Condition>& problems);
void RemoveStatus(const std::filesystem::path& root, const std::string& resource);

struct ResourceStatus {
  std::vector<Condition> problems;
  // The compute limit that a new client with one share gets. Not set without a control daemon.
  std::optional<int> share_percent;
};
// For the plugin. NVIDIA's daemon only makes `.started`, and it is empty.
ResourceStatus ReadStatus(const std::filesystem::path& root, const resources::Resource& resource,
                          config::Deployment deployment);

Status WriteNodeStatus(const std::filesystem::path& root, const std::vector<Condition>& problems);
std::vector<Condition> ReadNodeStatus(const std::filesystem::path& root);

// The file .not-installed survives a restart, so that a restart does not change how GPUs are
// shared.
Status WriteInstalled(const std::filesystem::path& root, bool installed);
bool ReadInstalled(const std::filesystem::path& root);

// Whether a control daemon is ready for a GPU, and in which compute mode.
enum class DaemonReadiness { kNotReady, kDefaultMode, kExclusiveMode };

// Reads the status, and from then on asks for an update when it changes. Loop thread only.
class StatusReader {
 public:
  explicit StatusReader(os::PartContext deps) : deps_(std::move(deps)) {}
  StatusReader(const StatusReader&) = delete;
  StatusReader& operator=(const StatusReader&) = delete;

  std::vector<Condition> OfNode(const std::filesystem::path& root);
  std::vector<Condition> OfResource(const std::filesystem::path& root,
                                    const resources::Resource& resource,
                                    config::Deployment deployment);
  // ResourceStatus::share_percent, as of the last call of OfResource.
  std::optional<int> SharePercent(const std::string& resource) const;
  // Whether the resource has a control daemon that may serve the GPU, even one that only waits for
  // its last clients.
  bool DaemonHas(const std::filesystem::path& root, const std::string& resource,
                 const std::string& uuid);
  DaemonReadiness ReadinessFor(const std::filesystem::path& root, const std::string& resource,
                               const inventory::Gpu& gpu);

 private:
  void Watch(const std::filesystem::path& directory);

  const os::PartContext deps_;
  std::map<std::filesystem::path, std::unique_ptr<os::DirectoryWatch>> watches_;
  std::map<std::string, std::optional<int>> share_percents_;  // by resource
  os::EventLoop::Handle recheck_lock_;
};

}  // namespace ndp::mps
