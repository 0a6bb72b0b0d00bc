#include "sim_machine/simulation.h"

#include <fmt/format.h>

#include <fstream>

#include "base/ids.h"
#include "base/text.h"
#include "os/file.h"
#include "sim_machine/replay.h"
#include "sim_state/answers.h"

namespace ndp::sim {
namespace fs = std::filesystem;

namespace {

bool IsReplay(const fs::path& dir) {
  std::error_code error;
  return fs::exists(dir / "root" / kAnswersPath, error);
}

}  // namespace

Result<fs::path> UpFromRecording(const fs::path& dir, const fs::path& file) {
  NDP_TRY(const record::Recording recording, ReadRecording(file).Context(file.string()));
  NDP_TRY(const Files files, ReplayFiles(recording).Context(file.string()));
  const fs::path root = fs::absolute(dir) / "root";
  std::error_code error;
  if (const auto old = Simulation::Open(dir)) NDP_TRY(old->CheckUnused().Context(dir.string()));
  if (CheckMachine(dir)) fs::remove_all(root, error);
  // A link in it could lead the recording's files to another place.
  if (fs::exists(root, error) && !fs::is_empty(root, error)) {
    return Error(Code::kInvalidArgument,
                 fmt::format("{} has other files; use a new directory", root.string()));
  }
  NDP_TRY(ReplaceFiles(root, {}, files));
  return recording.driver_root == "/" ? root : root / recording.driver_root.substr(1);
}

std::string NewBootId() {
  std::string id;
  std::ifstream("/proc/sys/kernel/random/uuid") >> id;
  return id;
}

Status CheckMachine(const fs::path& dir) {
  std::error_code error;
  if (fs::exists(dir / "root" / kStatePath, error) || IsReplay(dir)) return {};
  return Error(Code::kNotFound, fmt::format("{0}: no simulated machine here (ndp-sim up --dir {0} "
                                            "makes one)",
                                            dir.string()));
}

Result<Simulation> Simulation::Open(const fs::path& dir) {
  NDP_TRY(CheckMachine(dir));
  if (IsReplay(dir)) {
    return Error(Code::kUnsupported,
                 fmt::format("{}: this machine only replays a recording; the command needs one "
                             "from `ndp-sim up --profile`",
                             dir.string()));
  }
  const fs::path root = fs::absolute(dir) / "root";
  NDP_TRY(os::UniqueFd lock, LockFile((root / kStatePath).parent_path()));
  NDP_TRY(auto state, StateFile::Open(root / kStatePath));
  return Simulation(root, std::move(lock), std::move(state));
}

Result<Simulation> Simulation::Up(const fs::path& dir, const ProfileOptions& profile) {
  auto content = std::make_unique<StateFileContent>();
  NDP_TRY(ReadProfile(profile, content->machine));
  SetText(content->machine.boot_id, NewBootId());

  const fs::path root = fs::absolute(dir) / "root";
  const fs::path state = root / kStatePath;
  if (std::error_code ignored; IsReplay(dir)) fs::remove_all(root, ignored);
  if (const auto old = Open(dir); old.ok()) {
    NDP_TRY(old->CheckUnused().Context(dir.string()));
    for (const auto& entry : fs::directory_iterator(root)) {
      std::error_code ignored;
      if (entry.path() != state.parent_path()) fs::remove_all(entry.path(), ignored);
    }
  }
  NDP_TRY(os::MakeDirectory(state.parent_path()));
  // Any user's process may be a client, as with the driver's device nodes.
  const std::string_view bytes(reinterpret_cast<const char*>(content.get()), sizeof *content);
  NDP_TRY([[maybe_unused]] const bool written, os::AtomicWriteFile(state, bytes, {.mode = 0666}));
  NDP_TRY(Simulation simulation, Open(dir));
  NDP_TRY(ReplaceFiles(root, {}, FilesOf(simulation.machine())));
  NDP_TRY(os::MakeDirectory((root / kStateInSys).parent_path()));
  std::error_code without_links;  // then libcuda works only outside of containers
  fs::create_hard_link(state, root / kStateInSys, without_links);
  return simulation;
}

Result<unsigned> Simulation::FindGpu(std::string_view text) const {
  const auto number = ParseGpuIndex(text);
  const auto pci = NormalizePciBusId(text);
  unsigned known = 0;
  for (unsigned slot = 0; slot < kMaxGpus; ++slot) {
    const Gpu& gpu = machine().gpus[slot];
    if (!gpu.known) continue;
    ++known;
    if (number == slot || text == gpu.uuid || pci == PciId(gpu.pci)) return slot;
  }
  return Error(Code::kInvalidArgument,
               fmt::format("--gpu {}: this machine has {} GPUs, named 0, 1, ..., by UUID or by PCI "
                           "bus ID",
                           text, known));
}

Status Simulation::CheckUnused() const {
  const auto clients = state_->Sessions();
  if (clients.empty()) return {};
  return Error(Code::kUnavailable, fmt::format("in use by another client: pid {} ({})",
                                               clients[0]->pid.load(), clients[0]->command));
}

}  // namespace ndp::sim
