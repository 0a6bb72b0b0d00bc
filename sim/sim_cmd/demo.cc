// `ndp-sim run`: shows how ndp handles a GPU that fails under a pod, on a simulated node.
//
// Everything happens on the main thread. Each step waits on the event loop until the node has the
// state that it shows, the user interrupts, or the time is up.
#include <fcntl.h>
#include <fmt/ranges.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cctype>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <iterator>
#include <thread>
#include <vector>

#include "base/text.h"
#include "doc/json.h"
#include "os/event_loop.h"
#include "os/process.h"
#include "sim_cmd/kubelet_directory.h"
#include "sim_kubelet/commands.h"
#include "sim_machine/controls.h"

namespace ndp::sim {
namespace {

namespace fs = std::filesystem;

constexpr const char* kGpu = "nvidia.com/gpu";
constexpr const char* kPod = "train";
constexpr int kLoad = 97;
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
  unsigned victim() const { return held_.front(); }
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
  Status Start(std::vector<std::string> args, const fs::path& output,
               std::unique_ptr<os::Child>* child, std::optional<os::ExitStatus>* exit) {
    args.insert(args.begin(), plugin_.string());
    const os::UniqueFd fd(
        open(output.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_APPEND | O_CLOEXEC, 0644));
    if (!fd) return ErrnoError(errno, "open " + output.string());
    NDP_TRY(
        *child,
        os::Spawn(*loop_,
                  {.argv = args, .stdout_fd = fd.get(), .stderr_fd = fd.get(), .own_group = true},
                  [exit](os::ExitStatus status) { *exit = status; }));
    return {};
  }

  // Returns the output of `ndp`, or an error if it fails.
  Result<std::string> Run(const std::vector<std::string>& args);
  Status ShowCommand(const std::vector<std::string>& args);
  Status SetLoad(bool busy);
  Status UntilStatusHasPod();

  Status StartPlugin();
  Status ShowPod();
  Status ShowFault();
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
  std::vector<unsigned> held_;          // the pod's GPUs, of which the first fails
};

Result<std::string> Demo::Run(const std::vector<std::string>& args) {
  const fs::path output = dir_ / (args[0] + ".txt");
  std::unique_ptr<os::Child> child;
  std::optional<os::ExitStatus> exit;
  NDP_TRY(Start(args, output, &child, &exit));
  NDP_TRY(Until([&] { return exit.has_value(); }));
  std::string text = ReadAll(output);
  if (!exit->ok()) return Error(Code::kInternal, fmt::format("ndp {} failed: {}", args[0], text));
  return text;
}

Status Demo::ShowCommand(const std::vector<std::string>& args) {
  Say("   $ ndp {}", fmt::join(args, " "));
  NDP_TRY(const std::string text, Run(args));
  for (const std::string_view line : Split(Trim(text), '\n')) {
    Say("{}{}", line.empty() ? "" : "   ", line);
  }
  return {};
}

Status Demo::SetLoad(bool busy) {
  NDP_TRY(Simulation simulation, Simulation::Open(dir_));
  return simulation.Change([&](Machine& machine) {
    const Gpu idle;
    for (const unsigned slot : held_) {
      Gpu& gpu = machine.gpus[slot];
      const auto memory = static_cast<Gpu::Number>(gpu.memory_mib);
      gpu.BeforeLoadChanges(WallClockUs());
      gpu.load = busy ? kLoad : idle.load;
      gpu.memory_used_mib = busy ? memory * 3 / 4 : idle.memory_used_mib;
      // Larger GPUs draw more: an H100 about 600 W, and a T4 about 100 W.
      gpu.power = busy ? std::clamp<Gpu::Number>(memory / 133, 70, 700) : idle.power;
      gpu.temperature = busy ? 64 : idle.temperature;
    }
  });
}

// The plugin learns the pod's name from the kubelet, and the load from its next poll.
Status Demo::UntilStatusHasPod() {
  const auto is_busy = [](const doc::Value& gpu) {
    const auto& pods = gpu.At("pods").items();
    return !pods.empty() && pods.front().Text().ends_with(fmt::format("/{}", kPod)) &&
           gpu.At("use").At("loadPercent").AsInt() == kLoad;
  };
  const MonoTime begin = SystemClock().Now();
  while (SystemClock().Now() - begin < kLimit) {
    NDP_TRY(const std::string text, Run({"status", "-o", "json"}));
    NDP_TRY(const doc::Value status, doc::ParseJson(text));
    if (std::ranges::count_if(status.At("gpus").items(), is_busy) == std::ssize(held_)) return {};
    (void)Until([] { return false; }, std::chrono::milliseconds(250));
  }
  return Error(Code::kDeadlineExceeded, "the status does not show the pod and its load");
}

Status Demo::StartPlugin() {
  Say("\n== ndp starts, and registers with the kubelet");
  Say("   $ ndp device-plugin");
  const MonoTime begin = SystemClock().Now();
  NDP_TRY(Start({"device-plugin"}, log(), &child_, &exit_));
  NDP_TRY(UntilGpus(gpus_));
  Say("   ndp advertised the GPUs {:.0f} ms after it started.", MillisecondsSince(begin));
  return {};
}

Status Demo::ShowPod() {
  const int count = std::min(2, gpus_);
  Say("\n== The pod default/{} requests {} GPU{}", kPod, count, count == 1 ? "" : "s");
  const MonoTime begin = SystemClock().Now();
  Result<Kubelet::Admission> pod = Kubelet::Admission();
  std::atomic<bool> answered = false;
  // On another thread, since a plugin may never answer.
  const std::jthread call([&] {
    pod = kubelet_.Admit(kPod, kGpu, count);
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
  for (const std::string& id : pod->devices) {
    NDP_TRY(const Simulation simulation, Simulation::Open(dir_));
    NDP_TRY(const unsigned slot, simulation.FindGpu(id));
    held_.push_back(slot);
  }
  if (held_.empty()) return Error(Code::kInternal, "the pod was allocated no GPU");
  std::ranges::sort(held_);
  NDP_TRY(SetLoad(/*busy=*/true));
  NDP_TRY(UntilStatusHasPod());
  Say("   The pod runs on GPU{} {}, at {}% load.", count == 1 ? "" : "s", fmt::join(held_, " and "),
      kLoad);
  return {};
}

Status Demo::ShowFault() {
  Say("\n== GPU {} fails: the driver reports XID {}, \"double bit ECC error\"", victim(), kXid);
  NDP_TRY(Simulation simulation, Simulation::Open(dir_));
  // An event is lost if the plugin does not wait for events yet.
  constexpr int kWait = FindFunction("nvmlEventSetWait_v2");
  const auto poll = loop_->Every(std::chrono::milliseconds(10), [] {});
  NDP_TRY(Until([&] { return exit_ || simulation.state().clients().calls[kWait] > 0; }));
  const MonoTime begin = SystemClock().Now();
  NDP_TRY(SendEvents(simulation, std::to_string(victim()), {.type = kXidEvent, .data = kXid}, 1));
  NDP_TRY(UntilGpus(gpus_ - 1));
  Say("   ndp marked the GPU Unhealthy {:.1f} ms after the fault.", MillisecondsSince(begin));
  Say("\n== The status shows the cause, the affected pod and the next step");
  return ShowCommand({"status"});
}

Status Demo::ShowRecovery() {
  Say("\n== The administrator deletes the pod default/{}", kPod);
  NDP_TRY(SetLoad(/*busy=*/false));
  NDP_TRY(kubelet_.Release(kPod));
  Say("\n== The administrator resets GPU {}, which takes about 15 seconds", victim());
  NDP_TRY(ShowCommand({"reset", std::to_string(victim())}));
  Say("\n== GPU {} is allocatable again", victim());
  return UntilGpus(gpus_);
}

Status Demo::StopPlugin() {
  child_->Signal(SIGTERM);
  NDP_TRY(Until([&] { return exit_.has_value(); }));
  if (!exit_->ok()) return Error(Code::kInternal, "the plugin terminated with " + exit_->Text());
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

std::string ShellWord(const std::string& text) {
  const auto is_plain = [](unsigned char c) {
    return std::isalnum(c) != 0 || std::string_view("/._-").contains(static_cast<char>(c));
  };
  if (std::ranges::all_of(text, is_plain)) return text;
  return fmt::format("'{}'", fmt::join(Split(text, '\''), R"('\'')"));
}

// How the user can start this program.
std::string CommandName() {
  const fs::path program = OwnProgram();
  std::error_code error;
  const char* path = std::getenv("PATH");  // NOLINT(concurrency-mt-unsafe)
  for (const std::string_view directory : Split(path != nullptr ? path : "", ':')) {
    const fs::path found = fs::path(directory) / program.filename();
    if (access(found.c_str(), X_OK) != 0) continue;
    if (fs::equivalent(found, program, error)) return program.filename();
    break;
  }
  const fs::path relative = program.lexically_relative(fs::current_path(error));
  const bool is_below = relative.has_parent_path() && *relative.begin() != "..";
  return ShellWord(is_below ? relative : program);
}

using Variables = std::vector<std::pair<const char*, std::string>>;

// What directs the commands of ndp to the simulated node.
Variables NodeVariables(const fs::path& dir, const Simulation& simulation) {
  return {{"KUBELET_SOCKET", dir / "kubelet" / kKubeletSocket},
          {"HOST_ROOT", simulation.root()},
          {"DRIVER_ROOT_CTR_PATH", simulation.driver_root()}};
}

// Writes the plugin's configuration, and sets the environment that all children inherit. Call it
// before the first thread starts. An empty `address` opens no port.
Status PreparePlugin(const fs::path& dir, const Simulation& simulation,
                     const std::string& address) {
  // Without these two, ndp would use the name and the processes of the real host.
  NDP_TRY(os::WriteNamedFile(simulation.root() / "etc/hostname", "gpu-1\n"));
  NDP_TRY(os::WriteNamedFile(simulation.root() / "proc/2/comm", "kthreadd\n"));
  // By default, the status would show a new load only after 30 seconds.
  const fs::path config = dir / "config.yaml";
  NDP_TRY(os::WriteNamedFile(config, "version: v1\nhealth: {polling: {interval: 1s}}\n"));
  Variables variables = NodeVariables(dir, simulation);
  variables.emplace_back("LISTEN_ADDRESS", address);
  for (const auto& [name, value] : variables) {
    setenv(name, value.c_str(), 1);  // NOLINT(concurrency-mt-unsafe)
  }
  // The user may set these two.
  setenv("CONFIG_FILE", config.c_str(), 0);          // NOLINT(concurrency-mt-unsafe)
  setenv("CDI_SPEC_DIR", (dir / "cdi").c_str(), 0);  // NOLINT(concurrency-mt-unsafe)
  return {};
}

// A free loopback port. The socket does not listen, so the plugin can bind the same port, while
// the kernel assigns it to no other program.
struct ReservedPort {
  os::UniqueFd socket;
  std::string address;
};

Result<ReservedPort> ReservePort() {
  os::UniqueFd fd(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  auto* name = reinterpret_cast<sockaddr*>(&address);
  socklen_t size = sizeof address;
  const int on = 1;
  if (!fd || setsockopt(fd.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 ||
      bind(fd.get(), name, size) != 0 || getsockname(fd.get(), name, &size) != 0) {
    return ErrnoError(errno, "find a free port for the status page");
  }
  return ReservedPort{std::move(fd), fmt::format("127.0.0.1:{}", ntohs(address.sin_port))};
}

std::string ExportLine(const fs::path& dir, const Simulation& simulation, const fs::path& plugin) {
  const fs::path own = OwnProgram().parent_path();
  std::string line = "export PATH=";
  if (plugin.has_parent_path() && plugin.parent_path() != own) {
    line += ShellWord(fs::absolute(plugin).parent_path()) + ":";
  }
  line += fmt::format(R"({}:"$PATH" SIM={})", ShellWord(own), ShellWord(dir));
  for (const auto& [name, value] : NodeVariables(dir, simulation)) {
    line += fmt::format(" {}={}", name, ShellWord(value));
  }
  return line;
}

void ShowHowToExplore(const std::string& address, const std::string& export_line, unsigned gpu) {
  Say("\n== The node runs until you press Ctrl-C\n"
      "   Its status page is at http://{0}/\n"
      "   Try these commands in another terminal:\n\n"
      "   {1}\n"
      "   ndp topology\n"
      "   ndp-sim fault --dir \"$SIM\" --gpu {2} --xid {3}\n"
      "   ndp status\n"
      "   ndp reset {2}\n\n"
      "   `ndp-sim --help` lists other faults, and `ndp-sim kubelet-ctl --help` shows how to add "
      "pods.",
      address, export_line, gpu, kXid);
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
  ReservedPort page;
  if (options.keep) {
    NDP_TRY(page, ReservePort());
  }
  int gpus = 0;
  std::string export_line;
  {
    NDP_TRY(const Simulation simulation, Simulation::Up(directory.path, options.profile));
    gpus = static_cast<int>(simulation.machine().gpu_count);
    if (simulation.machine().platform != Platform::kNvml || gpus == 0) {
      return Error(Code::kInvalidArgument, "--profile " + options.profile.profile +
                                               ": this demo needs a machine with GPUs and NVML");
    }
    NDP_TRY(PreparePlugin(directory.path, simulation, page.address));
    export_line = ExportLine(directory.path, simulation, plugin);
  }
  Say("\n== The demo simulates a node with {} GPU{} ({})", gpus, gpus == 1 ? "" : "s",
      options.profile.profile);
  Say("   While the demo runs, its files and the plugin's log are in {}", directory.path.string());

  NDP_TRY(auto loop, os::EventLoop::Create());
  Demo demo(directory.path, plugin, kubelet, std::move(loop));
  Status status = demo.Play(gpus);
  if (status.ok() && options.keep) {
    // Another GPU than before, because ndp reports a GPU that fails repeatedly as degraded.
    ShowHowToExplore(page.address, export_line, (demo.victim() + 1) % static_cast<unsigned>(gpus));
    demo.Stay();
  } else if (status.ok()) {
    status = demo.StopPlugin();
  }
  demo.End();
  if (status.ok() && !options.keep) {
    Say("\nThe demo completed successfully. To explore the node and its status page, run:\n"
        "   {} run --keep",
        CommandName());
  } else if (!status.ok()) {
    fmt::print(stderr, "ndp-sim run: {}\n", status.error().message());
    if (!demo.interrupted()) ShowLog(directory, demo.log());
  }
  directory.Remove();
  std::fflush(stdout);
  _exit(status.ok() ? 0 : 1);  // commands may still be running
}

}  // namespace ndp::sim
