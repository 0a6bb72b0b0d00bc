// `ndp-sim run`: shows a node with simulated GPUs from its start to its end.
//
// Everything happens on the main thread. Each step waits on the event loop until the node has the
// state that it shows, the user interrupts, or the time is up.
#include <fcntl.h>
#include <fmt/ranges.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <iterator>
#include <thread>
#include <vector>

#include "base/text.h"
#include "os/event_loop.h"
#include "os/process.h"
#include "sim_cmd/kubelet_directory.h"
#include "sim_kubelet/commands.h"
#include "sim_machine/controls.h"

namespace ndp::sim {
namespace {

namespace fs = std::filesystem;

constexpr const char* kGpu = "nvidia.com/gpu";
constexpr unsigned kXid = 48;
constexpr Duration kLimit = std::chrono::seconds(60);  // for each step

template <typename... Args>
void Say(fmt::format_string<Args...> text, Args&&... args) {
  fmt::print("{}\n", fmt::format(text, std::forward<Args>(args)...));
  std::fflush(stdout);
}

std::string ReadAll(const fs::path& file) {
  std::ifstream in(file);
  return {std::istreambuf_iterator<char>(in), {}};
}

double MillisecondsSince(MonoTime begin) {
  return std::chrono::duration<double, std::milli>(SystemClock().Now() - begin).count();
}

class Demo {
 public:
  Demo(fs::path dir, fs::path plugin, Kubelet::Options kubelet, std::unique_ptr<os::EventLoop> loop)
      : dir_(std::move(dir)), plugin_(std::move(plugin)), loop_(std::move(loop)), kubelet_([&] {
          // Each event may be what a step waits for.
          kubelet.on_event = [post = loop_->poster()](const doc::Value&) { post.Post([] {}); };
          return kubelet;
        }()) {
    for (const int signal : {SIGTERM, SIGINT, SIGHUP, SIGQUIT}) {
      signals_.push_back(loop_->OnSignal(signal, [this] { interrupted_ = true; }));
    }
  }

  Status Play(int gpus) {
    gpus_ = gpus;
    NDP_TRY(kubelet_.Start());
    NDP_TRY(commands_, ServeCommands(dir_ / "kubelet", kubelet_));
    NDP_TRY(StartPlugin());
    NDP_TRY(ShowPod());
    NDP_TRY(ShowFault());
    return ShowRecovery();
  }
  // Until a signal comes.
  void Stay() {
    (void)Until([] { return false; }, std::chrono::hours(24 * 365));
  }
  Status StopPlugin();
  void End() {
    child_.reset();
    kubelet_.Stop();
  }
  bool interrupted() const { return interrupted_; }
  fs::path log() const { return dir_ / "plugin.log"; }

 private:
  Status Until(const std::function<bool()>& condition, Duration limit = kLimit) {
    bool late = false;
    const auto timer = loop_->After(limit, [&] { late = true; });
    while (!condition()) {
      if (interrupted_) return Error(Code::kUnavailable, "interrupted");
      if (late) return Error(Code::kDeadlineExceeded, "timed out");
      loop_->RunOnce();
    }
    return {};
  }

  Status UntilGpus(int allocatable) {
    const auto reached = [&] {
      const Kubelet::State now = kubelet_.state();
      return now.Capacity(kGpu) == gpus_ && now.Healthy(kGpu) == allocatable;
    };
    NDP_TRY(Until([&] {
              return exit_ || reached();
            }).Context(fmt::format("waiting for {} of {} GPUs", allocatable, gpus_)));
    if (exit_) {
      return Error(Code::kInternal, "the plugin terminated with " + exit_->Text());
    }
    Say("   The kubelet reports {}: {} ({} allocatable).", kGpu, gpus_, allocatable);
    return {};
  }

  // Starts `ndp` with its output in a file.
  Status Start(const std::vector<std::string>& args, const fs::path& output,
               std::unique_ptr<os::Child>* child, std::optional<os::ExitStatus>* exit) {
    std::vector<std::string> argv = {plugin_.string()};
    argv.insert(argv.end(), args.begin(), args.end());
    argv.push_back("--kubelet-socket=" + (dir_ / "kubelet" / kKubeletSocket).string());
    Say("   $ {}", fmt::join(argv, " "));
    const os::UniqueFd fd(
        open(output.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_APPEND | O_CLOEXEC, 0644));
    if (!fd) return ErrnoError(errno, "open " + output.string());
    NDP_TRY(
        *child,
        os::Spawn(*loop_,
                  {.argv = argv, .stdout_fd = fd.get(), .stderr_fd = fd.get(), .own_group = true},
                  [exit](os::ExitStatus status) { *exit = status; }));
    return {};
  }

  Status StartPlugin();
  Status ShowPod();
  Status ShowFault();
  Status ShowCommand(const std::vector<std::string>& args);
  Status ShowRecovery();

  const fs::path dir_, plugin_;
  int gpus_ = 0;
  const std::unique_ptr<os::EventLoop> loop_;
  std::vector<os::EventLoop::Handle> signals_;
  bool interrupted_ = false;
  Kubelet kubelet_;
  std::unique_ptr<Listener> commands_;
  std::unique_ptr<os::Child> child_;    // the plugin
  std::optional<os::ExitStatus> exit_;  // its end
  std::string victim_;                  // the GPU that fails
  bool victim_is_held_ = false;
};

Status Demo::StartPlugin() {
  Say("\n== ndp starts, and registers with the kubelet");
  NDP_TRY(const Simulation simulation, Simulation::Open(dir_));
  Say("   While the demo runs, the log is in {}", log().string());
  const MonoTime begin = SystemClock().Now();
  NDP_TRY(Start({"device-plugin", "--driver-root-ctr-path=" + simulation.driver_root().string(),
                 "--host-root=" + simulation.root().string()},
                log(), &child_, &exit_));
  NDP_TRY(UntilGpus(gpus_));
  Say("   ndp advertised the GPUs {:.0f} ms after it started.", MillisecondsSince(begin));
  return {};
}

Status Demo::ShowPod() {
  const int count = std::min(2, gpus_);
  Say("\n== A pod requests {} GPU{}", count, count == 1 ? "" : "s");
  const MonoTime begin = SystemClock().Now();
  Result<Kubelet::Admission> pod = Kubelet::Admission();
  std::atomic<bool> answered = false;
  // On another thread, since a plugin may never answer.
  const std::jthread call([&] {
    pod = kubelet_.Admit("training", kGpu, count);
    answered = true;
    loop_->Post([] {});
  });
  Status in_time = Until([&] { return answered.load(); });
  if (!in_time.ok()) {
    kubelet_.Stop();  // ends the call
    return in_time;
  }
  NDP_TRY(pod);
  Say("   The allocation took {:.1f} ms. The container gets:", MillisecondsSince(begin));
  for (const auto& [key, value] : pod->response.envs()) Say("     env    {}={}", key, value);
  for (const auto& device : pod->response.devices()) Say("     device {}", device.host_path());
  for (const auto& mount : pod->response.mounts()) Say("     mount  {}", mount.host_path());
  for (const auto& device : pod->response.cdi_devices()) Say("     CDI    {}", device.name());
  Kubelet::State now = kubelet_.state();
  for (const auto& [id, device] : now.resources[kGpu].devices) {
    if (victim_.empty() || std::ranges::count(pod->devices, id) == 0) victim_ = id;
  }
  victim_is_held_ = count == gpus_;
  return {};
}

Status Demo::ShowFault() {
  Say("\n== A GPU fails: the driver reports XID {}, \"double bit ECC error\"", kXid);
  NDP_TRY(Simulation simulation, Simulation::Open(dir_));
  // An event is lost if the plugin does not wait for events yet.
  constexpr int kWait = FindFunction("nvmlEventSetWait_v2");
  const auto poll = loop_->Every(std::chrono::milliseconds(10), [] {});
  NDP_TRY(Until([&] { return exit_ || simulation.state().clients().calls[kWait] > 0; }));
  const MonoTime begin = SystemClock().Now();
  NDP_TRY(SendEvents(simulation, victim_, {.type = kXidEvent, .data = kXid}, 1));
  NDP_TRY(UntilGpus(gpus_ - 1));
  Say("   ndp marked the GPU Unhealthy {:.1f} ms after the fault.", MillisecondsSince(begin));
  Say("   The GPU is not allocated to new pods, and existing pods keep running.");
  Say("\n== The status shows the cause and the next step");
  return ShowCommand({"status", victim_});
}

Status Demo::ShowCommand(const std::vector<std::string>& args) {
  const fs::path output = dir_ / (args[0] + ".txt");
  std::unique_ptr<os::Child> child;
  std::optional<os::ExitStatus> exit;
  NDP_TRY(Start(args, output, &child, &exit));
  NDP_TRY(Until([&] { return exit.has_value(); }));
  const std::string text = ReadAll(output);
  if (!exit->ok()) return Error(Code::kInternal, fmt::format("ndp {} failed: {}", args[0], text));
  for (const std::string_view line : Split(text, '\n')) {
    if (!line.empty()) Say("     {}", line);
  }
  return {};
}

Status Demo::ShowRecovery() {
  Say("\n== The administrator resets the GPU, which takes about 15 seconds");
  if (victim_is_held_) {
    Say("   The pod that holds the GPU is deleted first.");
    NDP_TRY(kubelet_.Release("training"));
  }
  NDP_TRY(ShowCommand({"reset", victim_}));
  return UntilGpus(gpus_);
}

Status Demo::StopPlugin() {
  Say("\n== ndp receives SIGTERM");
  const MonoTime begin = SystemClock().Now();
  child_->Signal(SIGTERM);
  NDP_TRY(Until([&] { return exit_ && kubelet_.state().Healthy(kGpu) == 0; }));
  if (!exit_->ok()) return Error(Code::kInternal, "the plugin terminated with " + exit_->Text());
  Say("   ndp terminated after {:.0f} ms, so the node has no allocatable GPUs.",
      MillisecondsSince(begin));
  return {};
}

// Removes a temporary directory at its end.
struct Directory {
  fs::path path;
  bool temporary = false;
  void Remove() {
    std::error_code ignored;
    if (temporary) fs::remove_all(path, ignored);
  }
  ~Directory() { Remove(); }
};

fs::path OwnProgram() {
  std::error_code error;
  return fs::read_symlink("/proc/self/exe", error);
}

Result<fs::path> FindPlugin(const std::string& given) {
  const fs::path plugin = given.empty() ? OwnProgram().parent_path() / "ndp" : fs::path(given);
  // A name without a slash is looked for in PATH.
  if (!plugin.string().contains('/') || access(plugin.c_str(), X_OK) == 0) return plugin;
  return Error(
      Code::kInvalidArgument,
      ErrnoError(errno, "--plugin " + plugin.string() + ": no program to start").message());
}

// How the user can start this program.
std::string CommandName() {
  const fs::path program = OwnProgram();
  const char* path = std::getenv("PATH");  // NOLINT(concurrency-mt-unsafe)
  for (const std::string_view directory : Split(path != nullptr ? path : "", ':')) {
    const fs::path found = fs::path(directory) / program.filename();
    std::error_code error;
    if (access(found.c_str(), X_OK) != 0) continue;
    return fs::equivalent(found, program, error) ? program.filename() : program;
  }
  return program;
}

void ShowLog(const Directory& directory, const fs::path& log) {
  if (!directory.temporary) {
    fmt::print(stderr, "The plugin's log is {}\n", log.string());
    return;
  }
  constexpr std::size_t kLines = 20;
  const std::string text = ReadAll(log);
  const auto lines = Split(Trim(text), '\n');
  if (text.empty()) return;
  fmt::print(stderr, "The end of the plugin's log (--dir keeps all files):\n");
  for (std::size_t i = lines.size() - std::min(lines.size(), kLines); i < lines.size(); ++i) {
    fmt::print(stderr, "  {}\n", lines[i]);
  }
}

}  // namespace

Status RunDemo(const SimOptions& given) {
  // Before there is something to clean up.
  os::BlockSignals({SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGPIPE});
  NDP_TRY(const fs::path plugin, FindPlugin(given.plugin));
  SimOptions options = given;
  Directory directory;
  if (options.dir.empty()) {
    options.dir = (fs::temp_directory_path() / "ndp-sim-XXXXXX").string();
    if (mkdtemp(options.dir.data()) == nullptr) return ErrnoError(errno, "create " + options.dir);
    directory.temporary = true;
  }
  options.dir = directory.path = fs::absolute(options.dir);
  NDP_TRY(const Kubelet::Options kubelet, KubeletOptions(options));
  NDP_TRY(const os::FileLock lock, LockKubeletDirectory(directory.path));
  int gpus = 0;
  {
    NDP_TRY(const Simulation simulation, Simulation::Up(directory.path, options.profile));
    gpus = static_cast<int>(simulation.machine().gpu_count);
    if (simulation.machine().platform != Platform::kNvml || gpus == 0) {
      return Error(Code::kInvalidArgument, "--profile " + options.profile.profile +
                                               ": this demo needs a machine with GPUs and NVML");
    }
  }
  Say("\n== The demo simulates a node with {} GPU{} ({})", gpus, gpus == 1 ? "" : "s",
      options.profile.profile);
  Say("   Its files are in {}", directory.path.string());

  NDP_TRY(auto loop, os::EventLoop::Create());
  Demo demo(directory.path, plugin, kubelet, std::move(loop));
  Status status = demo.Play(gpus);
  const std::string sim = CommandName();
  if (status.ok() && options.keep) {
    Say("\n== The node runs until you press Ctrl-C. Try these commands in another terminal:\n"
        "   '{0}' kubelet-ctl --dir '{1}' status\n"
        "   '{0}' kubelet-ctl --dir '{1}' "
        R"('{{"command":"allocate","resource":"nvidia.com/gpu","count":4,"pod":"mine"}}')"
        "\n   '{0}' fault --dir '{1}' --gpu 3 --xid 48\n"
        "   '{2}' status --kubelet-socket '{1}/kubelet/{3}'\n"
        "   '{0}' clear --dir '{1}'",
        sim, directory.path.string(), plugin.string(), kKubeletSocket);
    demo.Stay();
  } else if (status.ok()) {
    status = demo.StopPlugin();
  }
  demo.End();
  if (status.ok()) {
    Say("\nThe demo completed successfully.{}",
        options.keep ? ""
                     : " To explore a simulated node yourself, run:\n   " + sim + " run --keep");
  } else {
    fmt::print(stderr, "ndp-sim run: {}\n", status.error().message());
    if (!demo.interrupted()) ShowLog(directory, demo.log());
  }
  directory.Remove();
  std::fflush(stdout);
  _exit(status.ok() ? 0 : 1);  // commands may still be running
}

}  // namespace ndp::sim
