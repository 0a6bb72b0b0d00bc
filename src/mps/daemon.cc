#include "mps/daemon.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <utility>

#include "base/duration.h"
#include "base/log.h"
#include "base/text.h"
#include "config/load.h"
#include "os/file.h"
#include "os/host_fs.h"

namespace ndp::mps {
namespace {

using namespace std::chrono_literals;

constexpr const char* kProgram = "nvidia-cuda-mps-control";
constexpr Duration kStartLimit = 10s;
constexpr Duration kStartPoll = 50ms;
constexpr Duration kAnswerLimit = 10s;
constexpr Duration kSilencePoll = 1s;
constexpr Duration kFirstDelay = 1s;
constexpr Duration kLongestDelay = 60s;
constexpr Duration kStable = 10min;  // so the next delay is short again

// Our environment, with these variables changed.
std::vector<std::string> Environment(std::vector<std::string> changed) {
  const std::size_t count = changed.size();
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view name = Split(*entry, '=').front();
    const auto same = [name](const std::string& other) {
      return std::string_view(other).substr(0, other.find('=')) == name;
    };
    if (std::none_of(changed.begin(), changed.begin() + static_cast<std::ptrdiff_t>(count), same)) {
      changed.emplace_back(*entry);
    }
  }
  return changed;
}

Status MakeDirectories(const std::filesystem::path& directory) {
  for (const char* name : {"pipe", "log"}) NDP_TRY(os::MakeDirectory(directory / name));
  std::error_code ignored;
  if (!std::filesystem::exists("/sys/fs/selinux", ignored)) return {};
  // Otherwise SELinux keeps containers out of it.
  constexpr std::string_view kLabel = "system_u:object_r:container_file_t:s0";
  const std::string pipe = directory / "pipe";
  if (setxattr(pipe.c_str(), "security.selinux", kLabel.data(), kLabel.size() + 1, 0) != 0 &&
      errno != ENOTSUP) {
    return ErrnoError(errno, "set the SELinux label of " + pipe);
  }
  return {};
}

// "2 clients: 4711 (python3 in trainer-0), 4712 (python3 in trainer-1)". A pod's name is the host
// name of its containers.
std::string Describe(const std::vector<std::string>& clients) {
  constexpr std::size_t kMaxShown = 5;
  std::vector<std::string> texts;
  for (const std::string& pid : clients) {
    if (texts.size() == kMaxShown) {
      texts.emplace_back("…");
      break;
    }
    const os::HostFs process("/proc/" + pid);
    const std::string command(Trim(process.Read("/comm").value_or("?")));
    const std::string pod(
        Trim(os::HostFs("/proc/" + pid + "/root").Read("/etc/hostname").value_or("?")));
    texts.push_back(fmt::format("{} ({} in {})", pid, command, pod));
  }
  return fmt::format("{} client{}: {}", clients.size(), clients.size() == 1 ? "" : "s",
                     fmt::join(texts, ", "));
}

}  // namespace

bool ControlProgramExists() {
  const std::string path = config::ProcessEnv("PATH").value_or("/bin:/usr/bin");
  return std::ranges::any_of(Split(path, ':'), [](std::string_view directory) {
    return access((std::filesystem::path(directory) / kProgram).c_str(), X_OK) == 0;
  });
}

Daemon::Daemon(Spec spec, Deps deps, Times times)
    : deps_(std::move(deps)), times_(times), spec_(std::move(spec)), delay_(kFirstDelay) {}

void Daemon::Update(std::optional<Spec> wanted) {
  if (wanted != wanted_) EndDelay();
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
  const auto add = [&](const char* reason, std::string message, std::string next_step,
                       bool blocks) {
    problems.push_back({.target = {.resource = spec_.resource},
                        .reason = reason,
                        .message = std::move(message),
                        .next_step = std::move(next_step),
                        .blocks = blocks});
  };
  if (!ready_ && !why_.empty()) add("MpsNotReady", why_, next_step_, true);
  if (!multi_user_known_ || !spec_.multi_user) {
    add("MpsOneUser",
        fmt::format("MPS serves one user ID at a time, because {} cannot do more: other containers "
                    "wait in their first CUDA call",
                    spec_.multi_user ? "this driver" : "a GPU before Volta"),
        "run all containers that share these GPUs with the same user ID", false);
  }
  if (wanted_ && !waits_for_.empty()) {
    add("MpsWaits",
        "the GPUs of this resource have changed; MPS uses the new ones when these have ended: " +
            waits_for_,
        "end these pods, or wait until they have ended", false);
  }
  if (!refused_.empty()) {
    add("MpsLimitRefused", "MPS does not limit its clients as configured: " + refused_,
        "use a newer driver", false);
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
         .reason = "HeldByPod",
         .message = fmt::format("MPS still uses it for {}{}", spec_.resource,
                                waits_for_.empty() ? "" : ", and waits for " + waits_for_),
         .next_step = "none: it is free when all clients of that resource have ended",
         .blocks = true});
  }
  return held;
}

void Daemon::Launch() {
  spec_ = *wanted_;
  limits_set_ = false;
  answered_ = false;
  silent_since_.reset();
  waits_for_.clear();
  last_line_.clear();
  if (const Status made = MakeDirectories(deps_.directory); !made.ok()) {
    return Withhold(made.error().message(), "mount the MPS directory writable");
  }
  int ends[2];
  if (pipe2(ends, O_CLOEXEC) != 0) return Withhold(ErrnoError(errno, "make a pipe").message(), "");
  log_.Reset(ends[0]);
  const os::UniqueFd theirs(ends[1]);
  fcntl(log_.get(), F_SETFL, O_NONBLOCK);  // the other end may block
  std::vector<std::string> argv = {kProgram, "-f"};
  // Otherwise containers with different user IDs wait for each other.
  if (multi_user_known_ && spec_.multi_user) argv.emplace_back("-multiuser-server");
  auto child = os::Spawn(deps_.loop,
                         {.argv = std::move(argv),
                          .environment = Environment(EnvironmentOf(spec_, deps_.directory)),
                          .stdout_fd = theirs.get(),
                          .stderr_fd = theirs.get(),
                          .own_group = true},
                         [this](os::ExitStatus status) { OnExit(status); });
  if (!child.ok()) {
    return Withhold(
        child.error().message(),
        "install nvidia-cuda-mps-control, a part of the driver, on the node. Without the "
        "chart, the container needs NVIDIA's runtime, which brings the program");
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

// "[2026-12-17 18:58:59.788 Control  5016] Server 5070 exited with status 1"
void Daemon::OnLogLine(std::string_view line) {
  if (const auto end = line.find("] "); line.starts_with('[') && end != line.npos) {
    line.remove_prefix(end + 2);
  }
  const bool server_ended = line.contains("exited with status");
  // Our own commands, and their answers.
  if (line == "NEW UI") answers_commands_ = true;
  const bool ours = answers_commands_ && !server_ended;
  if (line == "UI closed") answers_commands_ = false;
  if (ours || line.starts_with("Accepting connection")) return;
  last_line_ = line;
  log::Info("MPS log", {{"resource", spec_.resource}, {"line", last_line_}});
  if (ending_ || !wanted_) return;
  if (server_ended && !line.ends_with("status 0")) {
    // Its clients are gone, too. The control daemon starts a new one for the next client.
    return Withhold("an MPS server has failed: " + last_line_,
                    fmt::format("look at {}, and for XID errors of its GPUs",
                                (deps_.directory / "log/server.log").string()));
  }
  if (line.contains("FAULT") || line.contains("fatal")) Check();
}

void Daemon::OnExit(os::ExitStatus status) {
  ReadLog();
  log_watch_.Cancel();
  log_.Reset();
  child_.reset();
  if (question_ != nullptr) question_->then = nullptr;  // it needs the child
  answers_commands_ = false;
  timer_.Cancel();
  ready_ = false;
  if (std::exchange(ending_, false)) {
    log::Info("MPS control daemon ended", {{"resource", spec_.resource}});
    if (wanted_) return deps_.restart();
    return deps_.changed();
  }
  if (!wanted_) return deps_.changed();
  if (last_line_.contains("already running")) {
    // Left by an instance of this program that was killed.
    if (question_ == nullptr) Ask("quit -t 5\n", kAnswerLimit, [](const auto&) {});
  } else if (!answered_ && status.code != 0 && spec_.multi_user) {
    // An old program does not know the option. If it fails without it too, that was not the reason.
    multi_user_known_ = !multi_user_known_;
    if (!multi_user_known_) return Launch();
  }
  const std::string why = silent_since_ ? "it did not answer and was killed" : status.Text();
  Withhold(fmt::format("the MPS control daemon has ended ({}){}", why,
                       last_line_.empty() || status.signal != 0 ? "" : ": " + last_line_),
           "restart the pods that used it; the daemon itself is started again");
}

void Daemon::Check() {
  if (child_ == nullptr || ending_ || delayed_) return;
  if (question_ != nullptr) {
    check_again_ = true;
    return;
  }
  if (wanted_ && spec_.TakeLimitsOf(*wanted_)) limits_set_ = false;
  Ask("get_server_list\n", kAnswerLimit, [this](const Result<std::string>& servers) {
    if (!servers.ok()) return OnSilence(servers.error());
    const std::vector<std::string> pids = ParsePids(*servers);
    const std::string commands =
        (limits_set_ ? "" : LimitCommands(spec_, pids)) + StatusCommands(pids);
    if (commands.empty()) return OnAnswer({.refused = refused_});
    Ask(commands, kAnswerLimit, [this](const Result<std::string>& text) {
      if (!text.ok()) return OnSilence(text.error());
      Answer answer = ParseAnswer(*text, spec_);
      if (limits_set_) answer.refused = refused_;
      OnAnswer(answer);
    });
  });
}

void Daemon::OnSilence(const Error& error) {
  const MonoTime now = deps_.clock.Now();
  if (!answered_ && now - launched_ < std::min(kStartLimit, times_.longest_silence)) {
    return CheckAfter(kStartPoll);  // it has just started
  }
  // Without the program we cannot ask. That is not a reason to kill the daemon and its clients.
  if (!silent_since_ || !ControlProgramExists()) silent_since_ = now;
  if (now - *silent_since_ >= times_.longest_silence) return child_->Signal(SIGKILL);
  SetNotReady("the MPS control daemon does not answer: " + error.message(),
              "none: it is started again if this goes on");
  CheckAfter(kSilencePoll);
}

void Daemon::OnAnswer(const Answer& answer) {
  silent_since_.reset();
  answered_ = true;
  limits_set_ = true;
  refused_ = answer.refused;
  const bool stays = wanted_ && wanted_->HasGpusOf(spec_);
  if (!stays && answer.clients.empty()) return End();
  const std::string clients = stays && !answer.fault ? "" : Describe(answer.clients);
  waits_for_ = stays ? "" : clients;
  if (!wanted_) {
    SetNotReady("the MPS control daemon will end; it waits for " + clients,
                "end these pods, or wait; if the control daemon is killed, their CUDA calls fail");
  } else if (answer.fault) {
    SetNotReady(
        "a GPU fault has stopped MPS; it takes no new clients before the old ones have "
        "ended: " +
            clients,
        "end these pods");
  } else {
    if (!std::exchange(ready_, true)) ready_since_ = deps_.clock.Now();
    deps_.changed();
  }
  CheckAfter(times_.check_interval);
}

void Daemon::End() {
  ending_ = true;
  waits_for_.clear();
  SetNotReady(wanted_ ? "the MPS control daemon is starting again with other GPUs"
                      : "the MPS control daemon is ending",
              "none: wait a few seconds");
  Ask("quit -t 5\n", kAnswerLimit, [](const auto&) {});
  timer_ = deps_.loop.After(std::min(kAnswerLimit, times_.longest_silence),
                            [this] { child_->Signal(SIGKILL); });
}

void Daemon::Ask(const std::string& commands, Duration limit,
                 std::function<void(Result<std::string>)> then) {
  // Files, because pipes would have to be served while the program runs.
  const os::UniqueFd input(memfd_create("mps-commands", MFD_CLOEXEC));
  os::UniqueFd output(memfd_create("mps-answer", MFD_CLOEXEC));
  if (!input || !output ||
      pwrite(input.get(), commands.data(), commands.size(), 0) != std::ssize(commands)) {
    return then(ErrnoError(errno, "ask the MPS control daemon"));
  }
  question_ = std::make_unique<Question>();
  auto child = os::Spawn(
      deps_.loop,
      {.argv = {kProgram},
       .environment = Environment(EnvironmentOf(spec_, deps_.directory)),
       .stdin_fd = input.get(),
       .stdout_fd = output.get(),
       .stderr_fd = output.get()},
      [this](os::ExitStatus status) {
        const std::unique_ptr<Question> asked = std::move(question_);
        char buffer[16 * 1024];
        const ssize_t size = pread(asked->output.get(), buffer, sizeof buffer, 0);
        const std::string text(buffer, static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
        if (asked->then && status.ok()) asked->then(text);
        if (asked->then && !status.ok()) {
          asked->then(Error(Code::kUnavailable, fmt::format("{}: {}", status.Text(), Trim(text))));
        }
        if (question_ == nullptr && std::exchange(check_again_, false)) Check();
      });
  if (!child.ok()) {
    question_.reset();
    return then(child.error());
  }
  question_->child = *std::move(child);
  question_->output = std::move(output);
  question_->then = std::move(then);
  limit = std::min(limit, times_.longest_silence);
  question_->limit = deps_.loop.After(limit, [this, limit] {
    const auto late = std::exchange(question_->then, nullptr);
    question_->child->Signal(SIGKILL);
    if (!late) return;
    late(Error(Code::kDeadlineExceeded, "no answer within " + FormatDuration(limit)));
  });
}

void Daemon::SetNotReady(std::string why, std::string next_step) {
  ready_ = false;
  why_ = std::move(why);
  next_step_ = std::move(next_step);
  deps_.changed();
}

void Daemon::Withhold(std::string why, std::string next_step) {
  SetNotReady(std::move(why), std::move(next_step));
  // An answer that is on its way is about the time before.
  if (question_ != nullptr) question_->then = nullptr;
  const auto ready_since = std::exchange(ready_since_, std::nullopt);
  if (ready_since && deps_.clock.Now() - *ready_since > kStable) delay_ = kFirstDelay;
  delayed_ = true;
  CheckAfter(delay_);
  delay_ = std::min(delay_ * 2, kLongestDelay);
}

void Daemon::CheckAfter(Duration delay) {
  timer_ = deps_.loop.After(delay, [this] {
    EndDelay();
    child_ != nullptr ? Check() : deps_.restart();
  });
}

}  // namespace ndp::mps
