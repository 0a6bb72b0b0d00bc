#include "maintenance/reset_programs.h"

#include <fmt/format.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <thread>

#include "base/one_line.h"
#include "base/text.h"
#include "config/deployment.h"
#include "mps/commands.h"
#include "mps/programs.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"
#include "os/process.h"

namespace ndp::maintenance {
namespace {

namespace fs = std::filesystem;

constexpr char kSmi[] = "nvidia-smi";
constexpr char kResetOption[] = "--gpu-reset";
// Exit codes, from its manual.
constexpr int kSmiInvalidArgument = 2;
constexpr int kSmiNotSupported = 3;
constexpr int kSmiNoPermission = 4;
constexpr int kSmiNoDriver = 9;
constexpr int kSmiNoLibrary = 12;
// Feature discovery and mps-control-daemon open the driver for a moment now and then.
constexpr int kResetTries = 3;
constexpr Duration kResetPause = std::chrono::seconds(2);
constexpr int kMpsTries = 40;
constexpr Duration kMpsPause = std::chrono::milliseconds(250);

struct ProgramOutput {
  os::ExitStatus status;
  std::string text;
};

Result<ProgramOutput> RunToEnd(os::SpawnOptions options) {
  // Not a pipe: the program must be able to finish if we are killed.
  const os::UniqueFd file(memfd_create("output", MFD_CLOEXEC));
  if (!file) return ErrnoError(errno, "start " + options.argv.front());
  options.stdout_fd = options.stderr_fd = file.get();
  options.own_group = true;
  NDP_TRY(const auto loop, os::EventLoop::Create());
  ProgramOutput output;
  const auto on_exit = [&](os::ExitStatus status) {
    output.status = status;
    loop->Stop();
  };
  NDP_TRY(const auto child, os::Spawn(*loop, options, on_exit));
  loop->Run();
  output.text.resize(16 << 10);
  const ssize_t size = pread(file.get(), output.text.data(), output.text.size(), 0);
  output.text.resize(static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
  return output;
}

std::vector<std::string> LinesOf(std::string_view text) {
  std::vector<std::string> lines;
  for (const std::string_view line : Split(text, '\n')) {
    if (!Trim(line).empty()) lines.emplace_back(Trim(line));
  }
  return lines;
}

// Whether the driver root is another system than ours, and nvidia-smi can run in it. Only there
// does it find the socket of nvidia-persistenced.
bool NeedsChroot(const nvml::DriverRoot& root) {
  std::error_code ignored;
  return !fs::equivalent(root.fs().root(), "/", ignored) && root.Resolve("/dev/nvidiactl") &&
         root.IsDirectory("/sys/bus/pci") && root.IsDirectory("/proc/driver") &&
         (root.IsFile("/lib64/ld-linux-x86-64.so.2") || root.IsFile("/lib/ld-linux-aarch64.so.1"));
}

// The exit code 0 alone does not show that the GPU was reset.
Status CheckConfirmed(const std::string& output) {
  if (ToLower(output).contains("successfully reset")) return {};
  return Error(Code::kInternal,
               fmt::format("nvidia-smi {} exits without an error, but does not confirm the reset: "
                           "\"{}\"; drain and reboot the node instead",
                           kResetOption, OneLine(Join(LinesOf(output), " "))));
}

// The lines of the answer. None if no control daemon runs.
Result<std::vector<std::string>> AskMps(const MpsServers& servers, const std::string& command) {
  const mps::MpsPrograms programs = mps::FindPrograms(servers.driver_root);
  if (programs.control.empty()) {
    return Error(Code::kNotFound,
                 fmt::format("{} is neither in PATH nor in the driver root", mps::kControlProgram));
  }
  // The first command always prints a number, unless another front end is connected.
  const std::string commands = "get_default_active_thread_percentage\n" + command + "\n";
  const auto environment = mps::ProgramEnvironment(
      programs, {"CUDA_MPS_PIPE_DIRECTORY=" + servers.pipe_directory.string()});
  for (int tries = 0; tries < kMpsTries; ++tries) {
    const os::UniqueFd input(memfd_create("mps-commands", MFD_CLOEXEC));
    if (!input || pwrite(input.get(), commands.data(), commands.size(), 0) < 0) {
      return ErrnoError(errno, "query the MPS control daemon");
    }
    NDP_TRY(const ProgramOutput output,
            RunToEnd(
                {.argv = {programs.control}, .environment = environment, .stdin_fd = input.get()}));
    if (output.text.starts_with("Cannot find MPS")) return std::vector<std::string>();
    if (output.status.ok() && ParseUnsigned(output.text.substr(0, 1))) {
      std::vector<std::string> lines = LinesOf(output.text);
      lines.erase(lines.begin());
      return lines;
    }
    std::this_thread::sleep_for(kMpsPause);
  }
  return Error(Code::kUnavailable, "the MPS control daemon does not take commands");
}

}  // namespace

Result<NvidiaSmi> NvidiaSmi::Find(const fs::path& driver_root, const std::string& pci_bus_id,
                                  config::Deployment deployment, int lock_fd) {
  // NVIDIA's runtime puts the driver into our own root.
  std::error_code ignored;
  const os::HostFs files(fs::is_directory(driver_root, ignored) ? driver_root : "/");
  const nvml::DriverRoot root(files);
  nvml::DriverSearch search(root);
  const auto program = search.Program(kSmi);
  if (!program) {
    return Error(Code::kNotFound,
                 fmt::format("there is no nvidia-smi below {}; install it on the node",
                             files.root().string()));
  }
  NvidiaSmi smi;
  smi.deployment_ = deployment;
  smi.lock_fd_ = lock_fd;
  // NixOS's unchanged copy does not run on NixOS itself.
  if (NeedsChroot(root) && !program->starts_with("/nix/")) {
    smi.command_ = {"chroot", files.root(), *program};
  } else {
    smi.command_ = {root.Locate(*program).value_or(fs::path())};
    const auto library = search.Library(nvml::kNvmlLibrary);
    smi.environment_ = mps::ProgramEnvironment(
        {.libcuda = library ? root.Locate(*library).value_or(fs::path()) : fs::path()}, {});
  }
  smi.command_.insert(smi.command_.end(), {"-i", pci_bus_id});
  return smi;
}

Result<std::string> NvidiaSmi::Run(const std::vector<std::string>& arguments) const {
  std::vector<std::string> argv = command_;
  argv.insert(argv.end(), arguments.begin(), arguments.end());
  NDP_TRY(const ProgramOutput output,
          RunToEnd({.argv = argv, .environment = environment_, .stdin_fd = lock_fd_}));
  if (output.status.ok()) return output.text;
  const std::string text =
      fmt::format("nvidia-smi {} exits with {}: \"{}\"", Join(arguments, " "), output.status.Text(),
                  OneLine(Join(LinesOf(output.text), " ")));
  if (output.status.code == kSmiNoPermission || output.text.starts_with("chroot:")) {
    return Error(Code::kPermissionDenied, text + "; " + config::HowToMakePrivileged(deployment_));
  }
  if (output.text.contains("reset criterion")) {
    return Error(Code::kUnsupported,
                 text +
                     "; if the node has NVSwitches, start nvidia-fabricmanager; otherwise drain "
                     "and reboot the node");
  }
  // Its checks before a reset end with various codes, but begin with the same words.
  if (output.status.code == kSmiNotSupported || output.status.code == kSmiInvalidArgument ||
      output.text.contains("GPU Reset couldn't")) {
    return Error(Code::kUnsupported, text + "; drain and reboot the node instead");
  }
  const std::string said = ToLower(output.text);
  // A message that names the reset may be from the middle of it.
  if ((output.status.code == kSmiNoDriver || output.status.code == kSmiNoLibrary) &&
      !said.contains("reset")) {
    return Error(Code::kNotFound, text);
  }
  return Error(said.contains("in use") ? Code::kUnavailable : Code::kInternal, text);
}

Result<bool> NvidiaSmi::HasPersistence() const {
  NDP_TRY(const std::string text, Run({"--query-gpu=persistence_mode", "--format=csv,noheader"}));
  return std::ranges::count(LinesOf(text), "Enabled") > 0;
}

Status NvidiaSmi::SetPersistence(bool on) const {
  NDP_TRY(Run({"-pm", on ? "1" : "0"}));
  return {};
}

std::vector<std::string> NvidiaSmi::Processes() const {
  auto lines =
      LinesOf(Run({"--query-compute-apps=pid,process_name", "--format=csv,noheader"}).value_or(""));
  std::erase_if(lines, [](const std::string& line) {
    return !ParseUnsigned(line.substr(0, line.find(','))) || line.ends_with(mps::kServerProgram);
  });
  return lines;
}

Status NvidiaSmi::Reset(bool once) const {
  for (int tries = 1;; ++tries) {
    const auto reset = Run({kResetOption});
    if (reset.ok()) return CheckConfirmed(*reset);
    const bool is_last = once || tries == kResetTries;
    if (reset.error().code() != Code::kUnavailable || is_last) return reset.error();
    std::this_thread::sleep_for(kResetPause);
  }
}

std::string NvidiaSmi::ResetCommand() const { return Join(command_, " ") + " " + kResetOption; }

Result<std::vector<std::string>> MpsServers::FindIdle() const {
  if (pipe_directory.empty()) return std::vector<std::string>();
  NDP_TRY(const auto lines, AskMps(*this, "get_server_list"));
  std::vector<std::string> servers = mps::ParsePids(Join(lines, "\n"));
  for (const std::string& server : servers) {
    NDP_TRY(const auto clients, AskMps(*this, "get_client_list " + server));
    if (clients.empty()) continue;
    return Error(Code::kUnavailable,
                 fmt::format("an MPS server keeps all GPUs of the resource open, and is not idle "
                             "(clients: {}); delete the pods of that resource",
                             OneLine(Join(clients, ", "))));
  }
  return servers;
}

Status MpsServers::EndIdle() const {
  NDP_TRY(const auto servers, FindIdle());
  if (servers.empty()) return {};
  // Without -f, a server stays for a client that has come meanwhile.
  for (const std::string& server : servers) NDP_TRY(AskMps(*this, "shutdown_server " + server));
  for (int tries = 0; tries < kMpsTries; ++tries) {
    NDP_TRY(const auto left, AskMps(*this, "get_server_list"));
    if (left.empty()) return {};
    std::this_thread::sleep_for(kMpsPause);
  }
  return Error(Code::kUnavailable, "the MPS server does not exit; a new pod may be using it");
}

}  // namespace ndp::maintenance
