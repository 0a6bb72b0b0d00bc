#include "kubectl/access/process.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <fnmatch.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstring>
#include <optional>

#include "base/text.h"
#include "kubectl/access/platform.h"
#include "kubectl/access/posix.h"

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

// Closes the pipe at its end.
std::string ReadAvailable(os::UniqueFd& pipe) {
  std::string text(std::size_t{64} << 10, '\0');  // all that a pipe holds, so no line is cut
  const ssize_t size = pipe ? read(pipe.get(), text.data(), text.size()) : 0;
  if (size == 0) pipe.Reset();
  text.resize(size > 0 ? static_cast<std::size_t>(size) : 0);
  return text;
}

}  // namespace

int ExecProgram(std::string program, std::vector<std::string> args) {
  std::vector<char*> argv = {program.data()};
  for (std::string& arg : args) argv.push_back(arg.data());
  argv.push_back(nullptr);
  sigset_t none;
  sigemptyset(&none);
  sigprocmask(SIG_SETMASK, &none, nullptr);
  execvp(argv[0], argv.data());
  return errno;
}

KubectlProcess::~KubectlProcess() {
  if (pid_ < 0) return;
  kill(pid_, SIGKILL);
  waitpid(pid_, nullptr, 0);
}

Status KubectlProcess::Start(const std::vector<std::string>& args, int stdout_fd) {
  NDP_TRY(Pipe messages, NewPipe());
  const pid_t parent = getpid();
  pid_ = fork();
  if (pid_ < 0) return ErrnoError(errno, "start " + program_);
  if (pid_ == 0) {
    platform::ExitWithParent();
    dup2(stdout_fd >= 0 ? stdout_fd : messages.writer.get(), STDOUT_FILENO);
    dup2(messages.writer.get(), STDERR_FILENO);
    if (getppid() == parent) ExecProgram(program_, args);
    _exit(kNoSuchProgram);
  }
  messages_ = std::move(messages.reader);
  fcntl(messages_.get(), F_SETFL, O_NONBLOCK);
  return {};
}

bool KubectlProcess::Poll(int other) {
  pollfd pipes[] = {{.fd = messages_.get(), .events = POLLIN}, {.fd = other, .events = POLLIN}};
  WaitForEvents(pipes, Progress::kRefreshPeriod);
  if (pipes[0].revents != 0) ReadMessages();
  progress_.Refresh();
  return pipes[1].revents != 0;
}

Status KubectlProcess::Wait() {
  int status = 0;
  waitpid(std::exchange(pid_, -1), &status, 0);
  const int code = WIFEXITED(status) ? WEXITSTATUS(status) : -1;
  if (code == 0) return {};
  if (code == kNoSuchProgram) return Error(Code::kNotFound, program_ + " is not in PATH");
  std::string cause(Trim(complaints_));
  if (cause.empty()) {
    cause = code > 0 ? fmt::format("exit code {}", code)
                     : fmt::format("signal {} ({})", WTERMSIG(status), strsignal(WTERMSIG(status)));
  }
  return Error(Code::kUnavailable, cause).WithContext(program_);
}

Result<std::string> KubectlProcess::Output(const std::vector<std::string>& args) {
  NDP_TRY(Pipe output, NewPipe());
  NDP_TRY(Start(args, output.writer.get()));
  output.writer.Reset();
  std::string text;
  while (messages_ || output.reader) {
    if (Poll(output.reader.get())) text += ReadAvailable(output.reader);
    if (text.size() > kLongestOutput) {
      return Error(Code::kInvalidArgument,
                   fmt::format("{} printed more than {} MiB", program_, kLongestOutput >> 20));
    }
  }
  NDP_TRY(Wait());
  return text;
}

Status KubectlProcess::StartUntil(const std::vector<std::string>& args, std::string sign,
                                  bool verbose) {
  sign_ = std::move(sign);
  verbose_ = verbose;
  NDP_TRY(Start(args, -1));
  while (messages_ && !ready_) Poll(-1);
  if (ready_) return {};
  NDP_TRY(Wait());
  return Error(Code::kUnavailable, program_ + " has ended at once");
}

std::string KubectlProcess::LastLogLine() {
  ReadMessages();
  return last_log_line_;
}

void KubectlProcess::ReadMessages() {
  const std::string text = ReadAvailable(messages_);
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
