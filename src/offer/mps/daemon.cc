#include "mps/daemon.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <utility>

#include "base/duration.h"
#include "base/log.h"
#include "base/text.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "os/selinux.h"

namespace ndp::mps {
namespace {

using namespace std::chrono_literals;

constexpr Duration kStartLimit = 10s;
constexpr Duration kStartPoll = 50ms;
constexpr Duration kAnswerLimit = 10s;
constexpr Duration kBusyPoll = 250ms;
constexpr Duration kSilencePoll = 1s;
constexpr Duration kFaultPoll = 1s;
constexpr Duration kFirstDelay = 1s;
constexpr Duration kLongestDelay = 60s;
constexpr Duration kStable = 10min;  // so the next delay is short again

constexpr const char* kServerAdvice =
    "read the lines \"MPS log\" in the log of mps-control-daemon. Check that the GPUs have no XID "
    "errors, and that no process uses them without MPS";

Status MakeDirectories(const std::filesystem::path& directory) {
  for (const char* name : {"pipe", "log"}) NDP_TRY(os::MakeDirectory(directory / name));
  return os::LabelForContainers(os::HostFs(), directory / "pipe");
}

}  // namespace

bool Daemon::SharedMemory::Exists() const {
  // Pods can write there, so the file is not opened and no link is followed.
  std::error_code ignored;
  return std::filesystem::is_regular_file(std::filesystem::symlink_status(file, ignored));
}

Daemon::Daemon(Spec spec, Deps deps, Times times)
    : deps_(std::move(deps)), times_(times), spec_(std::move(spec)) {}

void Daemon::Update(std::optional<Spec> wanted) {
  if (wanted != wanted_) {
    EndDelay();
    changed_since_check_ = true;
  }
  wanted_ = std::move(wanted);
  if (delayed_) return;
  if (child_ != nullptr) return Check();
  timer_.Cancel();
  if (wanted_) return Launch();
  ready_ = false;
  deps_.changed();
}

std::vector<Condition> Daemon::problems() const {
  std::vector<Condition> problems;
  const auto add = [&](Reason::Id reason, std::string message, std::string next_step, bool blocks) {
    problems.push_back({.target = {.resource = spec_.resource},
                        .reason = reason,
                        .message = std::move(message),
                        .next_step = std::move(next_step),
                        .blocks = blocks});
  };
  if (!ready_ && !why_.empty()) add(Reason::kMpsNotReady, why_, next_step_, true);
  if (!multi_user_known_ || !spec_.volta) {
    add(Reason::kMpsOneUser,
        fmt::format("MPS serves one user ID at a time, because {} cannot do more: other containers "
                    "wait in their first CUDA call",
                    spec_.volta ? "this driver" : "a GPU before Volta"),
        "run all containers that share these GPUs with the same user ID", false);
  }
  if (wanted_ && !waits_for_.empty()) {
    add(Reason::kMpsWaits,
        "the GPUs of this resource have changed; MPS uses the new ones when these have "
        "terminated: " +
            waits_for_,
        "delete these pods, or wait until they have terminated", false);
  }
  if (!start_error_.empty()) {
    add(Reason::kMpsServerFailed,
        "the last MPS server did not start, so its clients failed: " + start_error_, kServerAdvice,
        false);
  } else if (server_killed_) {
    add(Reason::kMpsServerFailed,
        "the last MPS server was killed or has crashed, so its clients have lost their GPUs",
        "restart the pods that used it; the next client starts a new server. Check the kernel log "
        "for an out-of-memory kill, and the memory limit of the MPS pod",
        false);
  }
  if (locked_out_) {
    add(Reason::kMpsLimitsUnchecked,
        "another nvidia-cuda-mps-control is connected, so limits cannot be set or read back",
        "stop that program; it runs on the node or in a pod that uses MPS", false);
  }
  const auto refused = [&](const std::string& why, const char* next_step) {
    add(Reason::kMpsLimitRefused, "MPS does not limit its clients as configured: " + why, next_step,
        false);
  };
  const auto unlimited = std::ranges::find(spec_.gpus, 0U, &SpecGpu::memory_mib);
  if (!spec_.volta) {
    refused("GPUs before Volta have no limits", "limit the memory in the programs themselves");
  } else if (server_lacks_gpus_) {
    add(Reason::kMpsLimitRefused,
        "the MPS server probably started without some of its GPUs, and CUDA finds no device in "
        "pods on those: " +
            wrong_limit_,
        "repair or exclude the faulty GPU. If all GPUs are healthy, delete the MPS pod to get a "
        "new server",
        false);
  } else if (!wrong_limit_.empty()) {
    refused(wrong_limit_, "read the log of mps-control-daemon; a newer driver may be needed");
  } else if (unlimited != spec_.gpus.end()) {
    refused(unlimited->uuid + " does not report its memory, so it has no memory limit",
            "set memoryLimit for the resource");
  } else if (!earlier_clients_.empty()) {
    add(Reason::kMpsOldLimits,
        "the limits have changed, but running processes keep those that they started with: " +
            DescribeClients(earlier_clients_),
        "restart these pods, or wait until they have terminated", false);
  }
  return problems;
}

std::vector<Condition> Daemon::held_gpus() const {
  std::vector<Condition> held;
  if (!running()) return held;
  for (const SpecGpu& gpu : spec_.gpus) {
    if (wanted_ && wanted_->Find(gpu.uuid) != nullptr) continue;
    held.push_back(
        {.target = {.gpu = gpu.uuid},
         .reason = Reason::kHeldByPod,
         .message = fmt::format("MPS still uses it for {}{}", spec_.resource,
                                waits_for_.empty() ? "" : ", and waits for " + waits_for_),
         .next_step = "the change applies when all MPS pods of the resource terminate, on every "
                      "GPU; wait, or delete them with kubectl, which interrupts their work; for a "
                      "Deployment, a rolling restart is not enough",
         .blocks = true});
  }
  return held;
}

void Daemon::Launch() {
  spec_ = *wanted_;
  reported_percent_.reset();
  limits_verified_ = false;
  answered_ = false;
  busy_since_.reset();
  silent_since_.reset();
  killed_for_silence_ = false;
  waits_for_.clear();
  last_line_.clear();
  if (programs_.control.empty() || programs_.server.empty()) {
    return Withhold(fmt::format("{} is neither in PATH nor in the driver root",
                                programs_.control.empty() ? kControlProgram : kServerProgram),
                    "install this part of the driver on the node (Debian: nvidia-cuda-mps). If the "
                    "node has it, "
                    "this container needs NVIDIA's runtime or a mount of the driver root");
  }
  if (const Status made = MakeDirectories(deps_.directory); !made.ok()) {
    return Withhold(made.error().message(), "mount the MPS directory writable");
  }
  int ends[2];
  if (pipe2(ends, O_CLOEXEC) != 0) return Withhold(ErrnoError(errno, "make a pipe").message(), "");
  log_.Reset(ends[0]);
  const os::UniqueFd theirs(ends[1]);
  fcntl(log_.get(), F_SETFL, O_NONBLOCK);  // the other end may block
  std::vector<std::string> argv = {programs_.control, "-f"};
  // Otherwise containers with different user IDs wait for each other.
  if (multi_user_known_ && spec_.volta) argv.emplace_back("-multiuser-server");
  auto child = os::Spawn(
      deps_.loop,
      {.argv = std::move(argv),
       .environment = ProgramEnvironment(programs_, EnvironmentOf(spec_, deps_.directory)),
       .stdout_fd = theirs.get(),
       .stderr_fd = theirs.get(),
       .own_group = true},
      [this](os::ExitStatus status) { OnExit(status); });
  if (!child.ok()) {
    return Withhold(child.error().message(),
                    "check that the program runs in the pod of mps-control-daemon");
  }
  child_ = *std::move(child);
  launched_ = deps_.clock.Now();
  log_watch_ = deps_.loop.Watch(log_.get(), os::EventLoop::Ready::kRead, [this] { ReadLog(); });
  log::Info("MPS control daemon started", {{"resource", spec_.resource}, {"pid", child_->pid()}});
  CheckAfter(kStartPoll);
}

void Daemon::ReadLog() {
  char buffer[4096];
  ssize_t size = 0;
  while ((size = read(log_.get(), buffer, sizeof buffer)) > 0) {
    log_rest_.append(buffer, static_cast<std::size_t>(size));
    std::size_t end = 0;
    while ((end = log_rest_.find('\n')) != std::string::npos) {
      const std::string line = log_rest_.substr(0, end);
      log_rest_.erase(0, end + 1);
      OnLogLine(line);
    }
  }
  if (size == 0) log_watch_.Cancel();
}

void Daemon::OnLogLine(std::string_view line) {
  const std::optional<LogEvent> event = control_log_.Read(line);
  if (!event) return;
  last_line_ = event->text;
  log::Write(event->is_routine ? log::Level::kDebug : log::Level::kInfo, "MPS log",
             {{"resource", spec_.resource}, {"line", last_line_}});
  if (event->kind == LogEvent::Kind::kNewClient && !event->pid.empty()) clients_.Add(event->pid);
  if (ending_ || !wanted_) return;
  switch (event->kind) {
    case LogEvent::Kind::kNewClient:
      failure_counted_ = false;
      return;
    case LogEvent::Kind::kServerReady:
      shared_memory_ = {event->pid, deps_.shared_memory / control_log_.shared_memory_file()};
      // Driver 580 has no such file, and another driver may not need the file to stay.
      if (!shared_memory_->Exists()) shared_memory_.reset();
      start_error_.clear();
      server_killed_ = false;
      had_fault_ = false;
      deps_.changed();
      return Check();
    case LogEvent::Kind::kServerKilled:  // new clients get a new server, so nothing is withheld
      server_killed_ = true;
      deps_.changed();
      return Check();
    case LogEvent::Kind::kFault:
      // The control daemon also calls the server's own end a fatal exception.
      if (!event->text.contains("Shutting down")) had_fault_ = true;
      return Check();
    case LogEvent::Kind::kServerFailed:
    case LogEvent::Kind::kServerDidNotStart:
      return OnServerFailure(*event);
    case LogEvent::Kind::kOther:
      return;
  }
}

// Its clients are gone, too. The control daemon starts a new server for the next client.
void Daemon::OnServerFailure(const LogEvent& event) {
  std::string cause = event.cause.empty() ? event.text : event.cause;
  if (event.kind == LogEvent::Kind::kServerDidNotStart) {
    if (event.cause.empty()) {
      cause =
          fmt::format("it gave no reason, as when the client's user cannot run {} or load {}",
                      programs_.server.string(),
                      programs_.libcuda.empty() ? "libcuda.so.1, which is not in the driver root"
                                                : programs_.libcuda.string());
    }
    start_error_ = cause;
  }
  if (question_ != nullptr) question_->child->Signal(SIGKILL);  // it may wait for this server
  busy_since_.reset();
  // One application's crash loop must not withhold the shares of all others for longer and longer.
  const bool by_client = had_fault_ && event.kind == LogEvent::Kind::kServerFailed;
  // The control daemon tries six servers for one client. That is one failure.
  const bool was_counted = std::exchange(failure_counted_, true);
  const bool new_failure = !was_counted && !delayed_ && !by_client;
  Withhold("an MPS server has failed: " + cause, kServerAdvice, new_failure);
}

void Daemon::OnExit(os::ExitStatus status) {
  ReadLog();
  log_watch_.Cancel();
  log_.Reset();
  child_.reset();
  if (question_ != nullptr) question_->then = nullptr;  // it needs the child
  control_log_ = {};
  clients_ = ConnectedClients();
  shared_memory_.reset();
  locked_out_ = false;
  earlier_clients_.clear();
  timer_.Cancel();
  ready_ = false;
  if (std::exchange(ending_, false)) {
    log::Info("MPS control daemon ended", {{"resource", spec_.resource}});
    if (wanted_) return deps_.restart();
    return deps_.changed();
  }
  if (!wanted_) return deps_.changed();
  if (last_line_.contains("already running")) {
    // Left by an instance of this program that was killed. On a busy node, the first check of the
    // new daemon may still be under way. This replaces it.
    Ask("quit -t 5\n", nullptr);
  } else if (!answered_ && status.signal == 0 && spec_.volta) {
    // An old program does not know the option and runs as a front end, which succeeds if another
    // daemon was left behind. If it ends without the option too, that was not the reason.
    multi_user_known_ = !multi_user_known_;
    if (!multi_user_known_) return Launch();
  }
  const std::string why = killed_for_silence_ ? "it did not answer and was killed" : status.Text();
  Withhold(fmt::format("the MPS control daemon has exited ({}){}", why,
                       last_line_.empty() || status.signal != 0 ? "" : ": " + last_line_),
           "restart the pods that used it; the daemon itself is restarted");
}

void Daemon::Check() {
  if (child_ == nullptr || ending_ || delayed_) return;
  if (question_ != nullptr) {
    check_again_ = true;
    return;
  }
  changed_since_check_ = false;
  if (wanted_ && spec_.TakeLimitsOf(*wanted_)) limits_verified_ = false;
  Ask(kServerListCommands, [this](const std::string& text) {
    const std::vector<std::string> servers = ParsePids(text);
    limits_verified_ ? AskStatus(servers) : SetLimits(servers);
  });
}

void Daemon::SetLimits(const std::vector<std::string>& servers) {
  limits_verified_ = false;
  Ask(LimitCommands(spec_, servers), [this, servers](const std::string&) { AskStatus(servers); });
}

void Daemon::AskStatus(const std::vector<std::string>& servers) {
  Ask(StatusCommands(spec_, servers), [this, servers](const std::string& text) {
    const ControlStatus status = ParseStatus(text, spec_, servers);
    if (!limits_verified_ || status.wrong_limit.empty()) return OnStatus(status, servers);
    // Pods can send commands to the control daemon too.
    log::Warning("an MPS limit has changed; setting it again",
                 {{"resource", spec_.resource}, {"found", status.wrong_limit}});
    SetLimits(servers);
  });
}

bool Daemon::StaysBusy() {
  const MonoTime now = deps_.clock.Now();
  if (!busy_since_) busy_since_ = now;
  return now - *busy_since_ >= std::min(kStartLimit, times_.longest_silence);
}

// The control daemon serves one front end at a time. Its clients work meanwhile, so do not kill it.
void Daemon::OnTurnedAway() {
  if (!StaysBusy()) return CheckAfter(kBusyPoll);
  if (!control_log_.in_commands())
    return OnSilence(Error(Code::kUnavailable, "it closes the connection"));
  silent_since_.reset();
  locked_out_ = true;
  deps_.changed();
  CheckAfter(kSilencePoll);
}

void Daemon::OnSilence(const Error& error) {
  const MonoTime now = deps_.clock.Now();
  if (!answered_ && now - launched_ < std::min(kStartLimit, times_.longest_silence)) {
    return CheckAfter(kStartPoll);  // it has just started
  }
  // Without the program we cannot ask. That is not a reason to kill the daemon and its clients.
  if (!silent_since_ || access(programs_.control.c_str(), X_OK) != 0) silent_since_ = now;
  const std::string why = "the MPS control daemon does not answer: " + error.message();
  if (const std::vector<std::string> clients = clients_.Running(); !clients.empty()) {
    // They work without the daemon, but would lose their server with it. A client with CUDA 13.1
    // blocks the daemon of drivers 535 and 550 until that client exits.
    silent_since_ = now;
    SetNotReady(why + "; newest first, it has " + DescribeClients(clients),
                "delete the newest pod if it hangs: its image probably has a newer CUDA than the "
                "driver. Otherwise the daemon is restarted after all its clients have exited. "
                "Deleting this node's MPS pod with `--grace-period=1` ends them all");
  } else if (now - *silent_since_ >= times_.longest_silence) {
    killed_for_silence_ = true;
    return child_->Signal(SIGKILL);
  } else {
    SetNotReady(why, "none: the daemon is restarted if this persists");
  }
  CheckAfter(kSilencePoll);
}

void Daemon::UpdateLimits(const ControlStatus& status) {
  if (status.percent) reported_percent_ = status.percent;
  wrong_limit_ = status.wrong_limit;
  server_lacks_gpus_ = status.server_lacks_gpus;
  if (status.busy) {
    if (!status.fault) wrong_limit_ = "an MPS server does not report its limits";
    return;
  }
  if (!limits_verified_) earlier_clients_ = status.clients;
  std::erase_if(earlier_clients_, [&](const std::string& pid) {
    return std::ranges::find(status.clients, pid) == status.clients.end();
  });
  limits_verified_ = wrong_limit_.empty();
}

void Daemon::OnStatus(const ControlStatus& status, const std::vector<std::string>& servers) {
  silent_since_.reset();
  answered_ = true;
  if (status.fault || (!servers.empty() && !status.busy)) had_fault_ = status.fault;
  if (std::exchange(locked_out_, false) || !status.busy) busy_since_.reset();
  if (status.busy && !status.fault && !StaysBusy()) return CheckAfter(kBusyPoll);
  UpdateLimits(status);
  const bool stays = wanted_ && wanted_->HasGpusOf(spec_);
  if (!stays && status.clients.empty()) {
    // An answer from before the change may lack a new client.
    return changed_since_check_ ? Check() : End();
  }
  const std::string clients = stays && !status.fault ? "" : DescribeClients(status.clients);
  waits_for_ = stays ? "" : clients;
  if (!wanted_) {
    SetNotReady(
        "the MPS control daemon will exit; it waits for " + clients,
        "delete these pods, or wait; if the control daemon is killed, their CUDA calls fail");
  } else if (status.fault) {
    SetNotReady(
        "a GPU fault has stopped MPS; it takes no new clients before the old ones have exited: " +
            clients,
        "delete these pods");
  } else if (shared_memory_ && std::ranges::count(servers, shared_memory_->server) > 0 &&
             !shared_memory_->Exists()) {
    return OnLostSharedMemory(shared_memory_->server, status.clients);
  } else {
    if (!std::exchange(ready_, true)) ready_since_ = deps_.clock.Now();
    deps_.changed();
  }
  // The server becomes ACTIVE again when the affected clients have exited.
  CheckAfter(status.fault ? std::min(times_.check_interval, kFaultPoll) : times_.check_interval);
}

void Daemon::OnLostSharedMemory(const std::string& server,
                                const std::vector<std::string>& clients) {
  const std::string why =
      "the MPS server's file in /dev/shm was deleted, so new CUDA processes fail until the server "
      "is replaced";
  const std::string advice = ". All pods that use MPS share /dev/shm, so none may empty it";
  if (!clients.empty()) {
    SetNotReady(why + "; it has " + DescribeClients(clients),
                "delete these pods, or wait until their CUDA processes have exited" + advice);
    return CheckAfter(times_.check_interval);
  }
  SetNotReady(why, "wait a few seconds; if this persists, delete the pods that use MPS" + advice);
  // Without -f, the server still waits for processes that have no context yet.
  Ask("shutdown_server " + server + "\n", nullptr);
  CheckAfter(kSilencePoll);
}

void Daemon::End() {
  ending_ = true;
  waits_for_.clear();
  SetNotReady(wanted_ ? "the MPS control daemon is starting again with other GPUs"
                      : "the MPS control daemon is exiting",
              "none: wait a few seconds");
  Ask("quit -t 5\n", nullptr);
  timer_ = deps_.loop.After(std::min(kAnswerLimit, times_.longest_silence),
                            [this] { child_->Signal(SIGKILL); });
}

void Daemon::Ask(const std::string& commands, std::function<void(const std::string&)> then) {
  const auto fail = [&](const Error& error) {
    if (then) OnSilence(error);
  };
  if (programs_.control.empty()) {
    return fail(Error(Code::kNotFound, fmt::format("{} was removed", kControlProgram)));
  }
  // Files, because pipes would have to be served while the program runs.
  const os::UniqueFd input(memfd_create("mps-commands", MFD_CLOEXEC));
  os::UniqueFd output(memfd_create("mps-answer", MFD_CLOEXEC));
  if (!input || !output ||
      pwrite(input.get(), commands.data(), commands.size(), 0) != std::ssize(commands)) {
    return fail(ErrnoError(errno, "query the MPS control daemon"));
  }
  question_ = std::make_unique<Question>();
  auto child = os::Spawn(
      deps_.loop,
      {.argv = {programs_.control},
       .environment = ProgramEnvironment(programs_, EnvironmentOf(spec_, deps_.directory)),
       .stdin_fd = input.get(),
       .stdout_fd = output.get(),
       .stderr_fd = output.get()},
      [this](os::ExitStatus status) { OnAnswer(status); });
  if (!child.ok()) {
    question_.reset();
    return fail(child.error());
  }
  question_->child = *std::move(child);
  question_->output = std::move(output);
  question_->then = std::move(then);
  const Duration limit = std::min(kAnswerLimit, times_.longest_silence);
  question_->limit = deps_.loop.After(limit, [this, limit] {
    const auto late = std::exchange(question_->then, nullptr);
    question_->child->Signal(SIGKILL);
    if (!late) return;
    OnSilence(Error(Code::kDeadlineExceeded, "no answer within " + FormatDuration(limit)));
  });
}

void Daemon::OnAnswer(os::ExitStatus status) {
  const std::unique_ptr<Question> asked = std::move(question_);
  if (asked->then) {
    char buffer[16 * 1024];
    const ssize_t size = pread(asked->output.get(), buffer, sizeof buffer, 0);
    const std::string text(buffer, static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
    if (text.empty() || text.starts_with("Cannot send command") ||
        text.starts_with("Cannot authenticate")) {
      OnTurnedAway();  // the exit code can be 0
    } else if (status.ok()) {
      asked->then(text);
    } else {
      OnSilence(Error(Code::kUnavailable, fmt::format("{}: {}", status.Text(), Trim(text))));
    }
  }
  if (question_ == nullptr && std::exchange(check_again_, false)) Check();
}

void Daemon::SetNotReady(std::string why, std::string next_step) {
  ready_ = false;
  why_ = std::move(why);
  next_step_ = std::move(next_step);
  deps_.changed();
}

void Daemon::Withhold(std::string why, std::string next_step, bool new_failure) {
  SetNotReady(std::move(why), std::move(next_step));
  // An answer that is on its way is about the time before.
  if (question_ != nullptr) question_->then = nullptr;
  const auto ready_since = std::exchange(ready_since_, std::nullopt);
  if (ready_since && deps_.clock.Now() - *ready_since > kStable) delay_ = {};
  delay_ = std::clamp(new_failure ? delay_ * 2 : delay_, kFirstDelay, kLongestDelay);
  if (new_failure) {
    log::Info("MPS waits after a failure",
              {{"resource", spec_.resource}, {"delay", FormatDuration(delay_)}});
  }
  delayed_ = true;
  CheckAfter(delay_);
}

void Daemon::CheckAfter(Duration delay) {
  timer_ = deps_.loop.After(delay, [this] {
    EndDelay();
    child_ != nullptr ? Check() : deps_.restart();
  });
}

}  // namespace ndp::mps
