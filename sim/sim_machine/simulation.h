// One simulated machine on disk. Its directory D has the machine's root, D/root, with the state
// file in it. Other ndp-sim processes wait as long as a Simulation exists.
#pragma once

#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/result.h"
#include "sim_machine/files.h"
#include "sim_machine/profile.h"
#include "sim_state/state.h"

namespace ndp::sim {

class Simulation {
 public:
  // Makes a machine in place of an older one. kUnavailable if a process uses that one.
  static Result<Simulation> Up(const std::filesystem::path& dir, const ProfileOptions& profile);
  static Result<Simulation> Open(const std::filesystem::path& dir);

  const Machine& machine() const { return state_->machine(); }
  StateFile& state() { return *state_; }
  const std::filesystem::path& root() const { return root_; }
  std::filesystem::path driver_root() const {
    return machine().driver_root[0] == '\0' ? root_ : root_ / machine().driver_root;
  }

  // `change(machine)` returns nothing or a Status. The files follow the new state.
  template <typename F>
  Status Change(F&& change) {
    const Files before = FilesOf(machine());
    NDP_TRY(state_->Write(std::forward<F>(change)));
    return ReplaceFiles(root_, before, FilesOf(machine()));
  }

  // A GPU by its minor number, its UUID or its PCI bus ID. Returns its slot.
  Result<unsigned> FindGpu(std::string_view text) const;
  // Fails with "in use by another client" if a process has NVML initialised.
  Status CheckUnused() const;

 private:
  Simulation(std::filesystem::path root, os::UniqueFd lock, std::shared_ptr<StateFile> state)
      : root_(std::move(root)), lock_(std::move(lock)), state_(std::move(state)) {}

  std::filesystem::path root_;
  os::UniqueFd lock_;
  std::shared_ptr<StateFile> state_;
};

// Makes the machine of a recording in place of an older one, and returns its driver root. It has no
// state, so it cannot be opened.
Result<std::filesystem::path> UpFromRecording(const std::filesystem::path& dir,
                                              const std::filesystem::path& file);

std::string NewBootId();

// Fails if there is no machine in the directory.
Status CheckMachine(const std::filesystem::path& dir);

}  // namespace ndp::sim
