#include "maintenance/round_files.h"

#include <fmt/format.h>

#include <random>
#include <utility>

#include "doc/fields.h"
#include "doc/json.h"
#include "os/host_fs.h"

namespace ndp::maintenance {
namespace {

constexpr char kRoundLock[] = "lock";
constexpr char kRoundFile[] = "round.json";
constexpr char kReadyPrefix[] = "ready-";

struct RoundFormat {
  static void Fields(auto& io, doc::Is<Target> auto& target) {
    io("gpuInstance", target.gpu_instance);
    io("computeInstance", target.compute_instance);
  }
  static void Fields(auto& io, doc::Is<Round::Change> auto& change) {
    io("gpu", change.gpu);
    io("what", change.what);
    io("targets", change.targets);
  }
  static void Fields(auto& io, doc::Is<Round> auto& round) {
    io("id", round.id);
    io("changes", round.changes);
    io("deadline", round.deadline);
  }
};

}  // namespace

std::string RandomId() {
  std::random_device random;
  return fmt::format("{:08x}{:08x}", random(), random());
}

std::optional<Round> RoundFiles::Current() const {
  if (!os::IsLocked(directory_ / kRoundLock)) return std::nullopt;
  const auto json = doc::ParseJson(os::HostFs(directory_).Read(kRoundFile).value_or(""));
  if (!json.ok()) return std::nullopt;
  auto round = doc::Read<Round>(RoundFormat(), *json);
  for (Round::Change& change : round.changes) {
    for (Target& target : change.targets) target.gpu = change.gpu;
  }
  return round;
}

Status RoundFiles::Lock(const Round& round) {
  NDP_TRY(os::MakeDirectory(directory_));
  NDP_TRY(os::FileLock lock, os::FileLock::Acquire(directory_ / kRoundLock));
  NDP_TRY(os::AtomicWriteFile(directory_ / kRoundFile,
                              doc::ToJson(doc::Write(RoundFormat(), round)) + "\n"));
  lock_ = std::move(lock);
  return {};
}

void RoundFiles::Reserve(bool reserved) {
  if (!reserved) reservation_.reset();
  if (!reserved || reservation_ || !os::MakeDirectory(directory_).ok()) return;
  auto lock = os::FileLock::Acquire(directory_ / kRoundLock);
  if (!lock.ok()) return;
  reservation_ = *std::move(lock);
  std::error_code ignored;
  std::filesystem::remove(directory_ / kRoundFile, ignored);  // of an instance that was killed
}

void RoundFiles::Unlock() {
  if (!lock_) return;
  for (const std::string& name : os::HostFs(directory_).List("/").value_or({})) {
    std::error_code ignored;  // without the lock they mean nothing
    if (name == kRoundFile || name.starts_with(kReadyPrefix)) {
      std::filesystem::remove(directory_ / name, ignored);
    }
  }
  lock_.reset();
}

}  // namespace ndp::maintenance
