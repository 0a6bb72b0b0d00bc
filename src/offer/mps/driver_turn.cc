#include "mps/driver_turn.h"

#include <fcntl.h>
#include <sys/file.h>

#include "doc/fields.h"
#include "doc/json.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "store/file.h"

namespace ndp::mps {
namespace {

// As in maintenance/round_files.h. These names never change.
constexpr char kRoundsDirectory[] = ".ndp-maintenance-v1";
constexpr char kRoundsLock[] = "lock";
constexpr char kPresentRound[] = "round.json";

struct RoundEnd {
  MonoTime deadline{};
};
struct RoundEndFormat {
  static void Fields(auto& io, doc::Is<RoundEnd> auto& round) { io("deadline", round.deadline); }
};

}  // namespace

std::optional<os::UniqueFd> TakeDriverTurn(const std::filesystem::path& plugins,
                                           const Clock& clock) {
  const std::filesystem::path directory = plugins / kRoundsDirectory;
  os::UniqueFd lock(open((directory / kRoundsLock).c_str(), O_RDONLY | O_CLOEXEC));
  // Shared, because an exclusive lock tells other instances that a round is under way.
  if (!lock || flock(lock.get(), LOCK_SH | LOCK_NB) == 0) return lock;
  // The plugin also holds the lock while it only waits. A round that hangs must not stop MPS.
  const auto round = doc::ParseJson(os::HostFs(directory).Read(kPresentRound).value_or(""));
  if (round.ok() && clock.Now() < doc::Read<RoundEnd>(RoundEndFormat(), *round).deadline) {
    return std::nullopt;
  }
  return os::UniqueFd();
}

bool DriverIsReleased(const config::Settings& settings, const Clock& clock) {
  const store::File file(store::Id::kRelease,
                         store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root));
  const doc::Value release = file.Read().value_or({});
  const auto until = ParseWallTime(release.TextAt("until"));
  return ParseWallTime(release.TextAt("since")) && (!until || clock.Wall() < *until);
}

void PrepareDriverTurns(const std::filesystem::path& plugins) {
  const std::filesystem::path directory = plugins / kRoundsDirectory;
  std::error_code ignored;
  if (std::filesystem::exists(directory / kRoundsLock, ignored)) return;
  // If this fails, a reset fails too, and says why.
  if (!std::filesystem::is_directory(plugins, ignored) || !os::MakeDirectory(directory).ok())
    return;
  const os::UniqueFd made(
      open((directory / kRoundsLock).c_str(), O_RDONLY | O_CREAT | O_CLOEXEC, 0644));
}

}  // namespace ndp::mps
