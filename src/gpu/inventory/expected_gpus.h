// The GPUs that the node should have: those that it had before, also before a restart or a reboot,
// and those on its PCI bus. The class is for one thread; the functions are for any.
#pragma once

#include <filesystem>
#include <optional>
#include <string>
#include <vector>

#include "config/settings.h"
#include "inventory/gpus_file.h"
#include "inventory/machine_state.h"
#include "store/file.h"

namespace ndp::inventory {

// NVIDIA's runtime can give this container only some GPUs. The others are not missing.
bool SeesAllGpus();
// The file with the expected GPUs; empty if there is none.
std::filesystem::path GpusPath(const config::Health& health);
store::File GpusFile(const config::Settings& settings);

// False if the last scan did not read the GPU. Then its MIG layout may be long gone.
bool WasScanned(const MachineState& machine, const Gpu& gpu);

// For a program beside the plugin: `found`, with the missing GPUs and the indices that the plugin
// has. Without the plugin's file, with those of `before`.
MachineState AsThePluginExpects(const config::Settings& settings, const MachineState& before,
                                MachineState found);

class ExpectedGpus {
 public:
  // Reads the file. Without a file, GPUs are remembered until the program ends.
  explicit ExpectedGpus(const store::File& file);

  // The result of the last Update, also that of an earlier process.
  const MachineState& machine() const { return saved_.machine; }
  bool rebooted() const { return saved_.boot_id != boot_id_; }

  // After each scan. Returns the UUIDs of GPUs that are no longer expected: they were replaced, or
  // another driver has them.
  std::vector<std::string> Update(MachineState found);
  // The GPU with this UUID, or the unlisted one at this address, is gone on purpose.
  void Accept(const std::string& gpu);

  // The new content of the file, if it has changed since the last call.
  std::optional<doc::Value> TakeChange();

 private:
  std::vector<std::string> NoLongerExpected(const MachineState& found) const;

  std::string boot_id_;
  SavedGpus saved_;
  std::optional<SavedGpus> written_;
  bool first_scan_ = true;
};

}  // namespace ndp::inventory
