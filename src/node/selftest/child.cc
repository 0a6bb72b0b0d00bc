#include "selftest/child.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <csignal>
#include <cstdio>
#include <thread>
#include <utility>

#include "base/duration.h"
#include "base/text.h"
#include "doc/json.h"

namespace ndp::selftest {
namespace {

constexpr int kInterrupts[] = {SIGINT, SIGTERM, SIGHUP};
constexpr int kPauseMs = 20;
constexpr Duration kKillPatience = std::chrono::seconds(2);
// Not standard output, to which a library may print.
constexpr int kMessageFd = 3;

volatile std::sig_atomic_t interrupted = 0;
bool ignores_interrupts = false;

void SendMessage(std::string_view key, const doc::Value& value) {
  const std::string line = doc::ToJson(doc::MapOf({{key, value}})) + "\n";
  for (std::string_view rest = line; !rest.empty();) {
    const ssize_t written = write(kMessageFd, rest.data(), rest.size());
    if (written < 0 && errno != EINTR) _exit(1);
    rest.remove_prefix(static_cast<std::size_t>(std::max<ssize_t>(written, 0)));
  }
}

// Appends what can be read without waiting. Returns whether there was anything.
bool ReadSome(int fd, std::string& to) {
  pollfd ready{.fd = fd, .events = POLLIN, .revents = 0};
  std::array<char, 16384> buffer{};
  const ssize_t size = poll(&ready, 1, 0) > 0 ? read(fd, buffer.data(), buffer.size()) : 0;
  if (size > 0) to.append(buffer.data(), static_cast<std::size_t>(size));
  return size > 0;
}

}  // namespace

void CatchInterrupts() {
  for (const int signal : kInterrupts) std::signal(signal, [](int) { interrupted = 1; });
  std::signal(SIGPIPE, SIG_IGN);
  std::signal(SIGCHLD, SIG_DFL);  // if our parent ignores it, we would get no exit status
}

bool Interrupted() { return interrupted != 0 && !ignores_interrupts; }

void WithoutInterrupts(const std::function<void()>& work) {
  const bool before = std::exchange(ignores_interrupts, true);
  work();
  ignores_interrupts = before;
}

Status WaitUntil(const std::function<bool()>& done, Duration limit, std::string_view what) {
  const SystemClock clock;
  const MonoTime start = clock.Now();
  while (!done()) {
    if (Interrupted()) return Error(Code::kUnavailable, "interrupted");
    if (clock.Now() - start > limit) {
      return Error(Code::kDeadlineExceeded,
                   fmt::format("{} has not finished within {}", what, FormatDuration(limit)));
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(kPauseMs));
  }
  return {};
}

Result<ForkedProcess> ForkedProcess::Start(const std::function<void()>& work, int death_signal) {
  // A child that hangs must not keep our own output open: its reader would wait for ever.
  os::UniqueFd output(memfd_create("output", MFD_CLOEXEC));
  if (!output) return ErrnoError(errno, "start a process");
  std::fflush(nullptr);
  const pid_t pid = fork();
  if (pid < 0) return ErrnoError(errno, "start a process");
  if (pid > 0) return ForkedProcess(pid, std::move(output));

  setpgid(0, 0);  // the terminal's ^C is only for us
  prctl(PR_SET_PDEATHSIG, death_signal);
  for (const int signal : kInterrupts) std::signal(signal, SIG_DFL);
  const rlimit no_core{};
  setrlimit(RLIMIT_CORE, &no_core);
  dup2(output.get(), STDOUT_FILENO);
  dup2(output.get(), STDERR_FILENO);
  work();
  _exit(0);
}

ForkedProcess::ForkedProcess(ForkedProcess&& other) noexcept
    : pid_(std::exchange(other.pid_, 0)), output_(std::move(other.output_)), ended_(other.ended_) {}

ForkedProcess::~ForkedProcess() {
  if (pid_ == 0 || Ended()) return;
  Signal(SIGKILL);
  WithoutInterrupts(
      [this] { (void)WaitUntil([this] { return Ended().has_value(); }, kKillPatience, ""); });
}

void ForkedProcess::Signal(int signal) const {
  if (!ended_) kill(pid_, signal);
}

std::optional<os::ExitStatus> ForkedProcess::Ended() {
  int status = 0;
  if (!ended_ && waitpid(pid_, &status, WNOHANG) == pid_) {
    ended_ = WIFEXITED(status) ? os::ExitStatus{.code = WEXITSTATUS(status)}
                               : os::ExitStatus{.signal = WTERMSIG(status)};
  }
  return ended_;
}

std::string ForkedProcess::LastWords() const {
  std::array<char, 1024> tail{};
  const off_t from = std::max<off_t>(lseek(output_.get(), 0, SEEK_END) - std::ssize(tail), 0);
  const ssize_t size = std::max<ssize_t>(pread(output_.get(), tail.data(), tail.size(), from), 0);
  const std::string_view text = Trim({tail.data(), static_cast<std::size_t>(size)});
  return text.empty() ? "" : fmt::format(": \"{}\"", text.substr(text.rfind('\n') + 1));
}

void BeginStep(std::string_view what) { SendMessage("step", what); }

void SendValue(const doc::Value& value) { SendMessage("value", value); }

Status RunInChild(Duration limit, const std::function<void()>& work,
                  const std::function<void(const doc::Value&)>& on_value) {
  int ends[2] = {};
  if (pipe2(ends, O_CLOEXEC) != 0) return ErrnoError(errno, "start a process");
  const os::UniqueFd reader(ends[0]);
  const os::UniqueFd writer(ends[1]);
  const auto run = [&] {
    dup2(writer.get(), kMessageFd);
    fcntl(kMessageFd, F_SETFD, 0);
    work();
  };
  NDP_TRY(ForkedProcess child, ForkedProcess::Start(run, SIGKILL));

  std::string step = "the start of the check";
  std::string unread;
  std::optional<os::ExitStatus> ended;
  for (bool got_more = true; got_more;) {
    const auto has_news = [&] {
      ended = child.Ended();  // first, so that its last message is read too
      got_more = ReadSome(reader.get(), unread);
      return got_more || ended;
    };
    NDP_TRY(WaitUntil(has_news, limit, step));
    for (std::size_t end = unread.find('\n'); end != std::string::npos; end = unread.find('\n')) {
      NDP_TRY(const doc::Value message, doc::ParseJson(unread.substr(0, end)));
      unread.erase(0, end + 1);
      if (const doc::Value* value = message.Find("value")) {
        on_value(*value);
      } else {
        step = message.TextAt("step");
      }
    }
  }
  if (ended->ok()) return {};
  return Error(Code::kInternal,
               fmt::format("{} has crashed with {}{}", step, ended->Text(), child.LastWords()));
}

Result<doc::Value> AskChild(Duration limit, const std::function<void()>& work) {
  std::optional<doc::Value> answer;
  NDP_TRY(RunInChild(limit, work, [&](const doc::Value& value) { answer = value; }));
  if (!answer) return Error(Code::kInternal, "the check has exited without a result");
  return *std::move(answer);
}

}  // namespace ndp::selftest
