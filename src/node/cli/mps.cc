// `mps-control-daemon`, and its sub-command `mount-shm`.
#include <fmt/format.h>
#include <sys/mount.h>
#include <sys/sysinfo.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>

#include "base/log.h"
#include "cli/command.h"
#include "config/load.h"
#include "driver/roots.h"
#include "mps/status_files.h"
#include "mps/supervisor.h"
#include "os/process.h"

namespace ndp::cli {
namespace {

// Each client takes some of the control daemon's descriptors.
constexpr std::uint64_t kFiles = 16384;

// The shared memory of the control daemons and their clients. Its own file system, so that its size
// is limited.
Status MountShm(const std::filesystem::path& root) {
  const std::string directory = root / "shm";
  NDP_TRY(os::MakeDirectory(directory));
  NDP_TRY(const os::FileIdentity inside, os::Identify(directory));
  NDP_TRY(const os::FileIdentity outside, os::Identify(root / "."));
  // Already mounted. Running pods would not see a new one, and could not use MPS any more.
  if (inside.device != outside.device) return {};
  if (mps::ProgramRuns(root)) {
    return Error(Code::kUnavailable,
                 "mps-control-daemon is running, and its clients would lose their shared memory");
  }
  struct sysinfo info{};
  sysinfo(&info);
  const std::uint64_t half = std::uint64_t{info.totalram} * info.mem_unit / 2;
  const std::string size = fmt::format("size={}k", half > 0 ? half >> 10 : 65536);
  if (mount("shm", directory.c_str(), "tmpfs", MS_NOSUID | MS_NODEV | MS_NOEXEC | MS_RELATIME,
            size.c_str()) != 0) {
    return ErrnoError(errno,
                      fmt::format("mount a tmpfs at {} (needs a privileged container)", directory));
  }
  return {};
}

}  // namespace

int RunMps(const std::string& name, const std::vector<std::string>& args) {
  const bool mount = !args.empty() && args[0] == "mount-shm";
  const Parsed parsed = ParseCommandLine(config::Program::kMpsControlDaemon, name,
                                         {args.begin() + (mount ? 1 : 0), args.end()});
  if (parsed.exit) return *parsed.exit;
  const config::Inputs inputs{.program = config::Program::kMpsControlDaemon,
                              .flags = parsed.given,
                              .adjust = driver::FindRoots};
  auto loaded = mount ? config::LoadWithoutFile(inputs) : config::LoadDespiteMistakes(inputs);
  // The plugin may write the file only when it has accepted a configuration.
  std::string missing;
  if (!loaded.ok() && config::IsMissing(loaded.error())) {
    missing = loaded.error().message();
    loaded = config::LoadWithoutFile(inputs);
  }
  if (!loaded.ok()) {
    Fail(name, loaded.error());
    return loaded.error().code() == Code::kInvalidArgument ? kUsage : kFailed;
  }
  if (mount) {
    const Status mounted = MountShm(loaded->settings.plugin.mps_root_ctr_path);
    return mounted.ok() ? kOk : Fail(name, mounted.error());
  }
  log::Init(loaded->settings.log);
  log::Info("starting", {{"version", VersionText()}});
  for (const std::string& warning : loaded->warnings) log::Warning(warning);
  if (!loaded->file_error.empty()) log::Warning(loaded->file_error);
  if (!missing.empty()) log::Warning("waiting for the configuration", {{"error", missing}});
  if (const Status files = os::RaiseFileLimit(kFiles); !files.ok()) {
    log::Warning("MPS may refuse clients", {{"error", files.error().message()}});
  }
  const auto loop = os::EventLoop::Create();
  if (!loop.ok()) return Fail(name, loop.error());
  const os::EventLoop::Handle orphans = os::ReapOrphans(**loop);
  const SystemClock clock;
  mps::Supervisor supervisor(*std::move(loaded),
                             {.loop = **loop, .clock = clock, .inputs = inputs});
  supervisor.Start();
  (*loop)->Run();
  // A thread may hang in the driver for ever. So do not wait for it.
  std::fflush(nullptr);
  ::_exit(kOk);
}

}  // namespace ndp::cli
