#include "kubectl/access/process.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <fnmatch.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <optional>

#include "base/text.h"
#include "os/host_fs.h"
#include "os/process.h"

namespace ndp::kubectl {
namespace {

constexpr int kNoSuchProgram = 127;  // as in a shell
constexpr std::size_t kLongestOutput = std::size_t{64} << 20;

// The message in a line of the proxy's log, such as "E0102 03:04:05.6 7 proxy_server.go:8] text".
std::optional<std::string> LogMessage(const std::string& line) {
  if (fnmatch("[EW][0-9][0-9][0-9][0-9] *.go:*] *", line.c_str(), 0) == 0) {
    return line.substr(line.find("] ") + 2);
  }
  if (WildcardMatch("2*/*/* *:*:* http: *", line) || line.contains(" httputil: ")) {
    return line.substr(line.find(": ") + 2);
  }
  return std::nullopt;
}

}  // namespace

KubectlProcess::~KubectlProcess() {
  if (pid_ < 0) return;
  kill(pid_, SIGKILL);
  waitpid(pid_, nullptr, 0);
}

Status KubectlProcess::Start(const std::vector<std::string>& args, int stdout_fd) {
  std::string name = "kubectl";
  std::vector<char*> argv = {name.data()};
  for (const std::string& arg : args) argv.push_back(const_cast<char*>(arg.c_str()));
  argv.push_back(nullptr);
  int ends[2];
  if (pipe2(ends, O_CLOEXEC) != 0) return ErrnoError(errno, "start kubectl");
  messages_ = os::UniqueFd(ends[0]);
  os::UniqueFd written(ends[1]);
  const pid_t parent = getpid();
  pid_ = fork();
  if (pid_ < 0) return ErrnoError(errno, "start kubectl");
  if (pid_ == 0) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    sigset_t none;
    sigemptyset(&none);
    os::RestoreSignals(none);
    dup2(stdout_fd >= 0 ? stdout_fd : written.get(), STDOUT_FILENO);
    dup2(written.get(), STDERR_FILENO);
    if (getppid() == parent) execvp(argv[0], argv.data());
    _exit(kNoSuchProgram);
  }
  written = {};
  fcntl(messages_.get(), F_SETFL, O_NONBLOCK);
  watch_ = loop_.Watch(messages_.get(), os::EventLoop::Ready::kRead, [this] { Read(); });
  while (watch_ && !ready_) loop_.RunOnce();
  return {};
}

Status KubectlProcess::Wait() {
  int status = 0;
  waitpid(std::exchange(pid_, -1), &status, 0);
  const os::ExitStatus end{.code = WIFEXITED(status) ? WEXITSTATUS(status) : 0,
                           .signal = WIFSIGNALED(status) ? WTERMSIG(status) : 0};
  if (end.ok()) return {};
  if (end.code == kNoSuchProgram) return Error(Code::kNotFound, "kubectl is not in PATH");
  const std::string_view said = Trim(complaints_);
  return Error(Code::kUnavailable, said.empty() ? end.Text() : std::string(said))
      .WithContext("kubectl");
}

Result<std::string> KubectlProcess::Output(const std::vector<std::string>& args) {
  const os::UniqueFd output(memfd_create("kubectl", MFD_CLOEXEC));
  if (!output) return ErrnoError(errno, "start kubectl");
  NDP_TRY(Start(args, output.get()));
  NDP_TRY(Wait());
  return os::HostFs().Read(fmt::format("/proc/self/fd/{}", output.get()), kLongestOutput);
}

Status KubectlProcess::StartUntil(const std::vector<std::string>& args, std::string sign,
                                  bool verbose) {
  sign_ = std::move(sign);
  verbose_ = verbose;
  NDP_TRY(Start(args, -1));
  if (ready_) return {};
  NDP_TRY(Wait());
  return Error(Code::kUnavailable, "kubectl has ended at once");
}

std::string KubectlProcess::LastLogLine() {
  Read();
  return last_log_line_;
}

void KubectlProcess::Read() {
  std::string text(std::size_t{64} << 10, '\0');  // all that a pipe holds, so no line is cut
  const ssize_t size = read(messages_.get(), text.data(), text.size());
  if (size == 0) watch_.Cancel();
  if (size <= 0) return;
  text.resize(static_cast<std::size_t>(size));
  const std::vector<std::string_view> lines = Split(text, '\n');
  for (const std::string_view& line : lines) {
    const bool whole = &line != &lines.back();
    if (whole || !line.empty()) OnLine(line, whole);
  }
}

// A line without an end is a question to the user.
void KubectlProcess::OnLine(std::string_view line, bool whole) {
  const auto logged = LogMessage(std::string(line));
  if (logged) last_log_line_ = *logged;
  if (logged && !verbose_) return;
  if (ready_ || !whole) {
    progress_.Clear();
    std::fputs((Printable(line) + (whole ? "\n" : "")).c_str(), stderr);
  } else if (!sign_.empty() && line.contains(sign_)) {
    ready_ = true;
  } else {
    complaints_.append(line.substr(line.starts_with("error: ") ? 7 : 0)).append(" ");
  }
}

}  // namespace ndp::kubectl
