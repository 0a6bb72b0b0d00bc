#include "os/process.h"

#include <fcntl.h>
#include <spawn.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <map>
#include <system_error>
#include <thread>

namespace ndp::os {
namespace {

constexpr rlim_t kEnoughFiles = 4096;

// Those that this thread has started and not reaped yet.
thread_local std::map<pid_t, Child*> children;

std::vector<char*> Pointers(const std::vector<std::string>& texts) {
  std::vector<char*> pointers;
  pointers.reserve(texts.size() + 1);
  for (const std::string& text : texts) pointers.push_back(const_cast<char*>(text.c_str()));
  pointers.push_back(nullptr);
  return pointers;
}

struct Attributes {
  posix_spawnattr_t attributes;
  posix_spawn_file_actions_t actions;

  Attributes() {
    posix_spawnattr_init(&attributes);
    posix_spawn_file_actions_init(&actions);
  }
  ~Attributes() {
    posix_spawnattr_destroy(&attributes);
    posix_spawn_file_actions_destroy(&actions);
  }
  Attributes(const Attributes&) = delete;
  Attributes& operator=(const Attributes&) = delete;
};

void Prepare(const SpawnOptions& options, Attributes& to) {
  // Otherwise the child would inherit our blocked and ignored signals.
  sigset_t none;
  sigset_t all;
  sigemptyset(&none);
  sigfillset(&all);
  posix_spawnattr_setsigmask(&to.attributes, &none);
  posix_spawnattr_setsigdefault(&to.attributes, &all);
  posix_spawnattr_setpgroup(&to.attributes, 0);
  int flags = POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF;
  if (options.own_group) flags |= POSIX_SPAWN_SETPGROUP;
  posix_spawnattr_setflags(&to.attributes, static_cast<short>(flags));

  if (options.stdin_fd >= 0) {
    posix_spawn_file_actions_adddup2(&to.actions, options.stdin_fd, STDIN_FILENO);
  } else {
    posix_spawn_file_actions_addopen(&to.actions, STDIN_FILENO, "/dev/null", O_RDONLY, 0);
  }
  if (options.stdout_fd >= 0) {
    posix_spawn_file_actions_adddup2(&to.actions, options.stdout_fd, STDOUT_FILENO);
  }
  if (options.stderr_fd >= 0) {
    posix_spawn_file_actions_adddup2(&to.actions, options.stderr_fd, STDERR_FILENO);
  }
}

// A descriptor that becomes readable when the child has ended. It does not reap the child.
Result<UniqueFd> OpenExitEvent(pid_t pid, const std::string& context) {
  constexpr long kPidfdOpen = 434;  // on all architectures; older headers lack it
  UniqueFd pidfd(static_cast<int>(syscall(kPidfdOpen, pid, 0)));
  if (pidfd) return pidfd;

  // Linux before 5.3 lacks the call, and old seccomp profiles refuse it. A thread waits instead.
  UniqueFd event(eventfd(0, EFD_CLOEXEC));
  if (!event) return ErrnoError(errno, context);
  UniqueFd copy(fcntl(event.get(), F_DUPFD_CLOEXEC, 0));
  if (!copy) return ErrnoError(errno, context);
  try {
    std::thread([pid, ended = std::move(copy)] {
      siginfo_t info{};
      while (waitid(P_PID, static_cast<id_t>(pid), &info, WEXITED | WNOWAIT) != 0) {
        if (errno != EINTR) break;
      }
      eventfd_write(ended.get(), 1);
    }).detach();
  } catch (const std::system_error& error) {
    return ErrnoError(error.code().value(), context);
  }
  return event;
}

}  // namespace

sigset_t BlockSignals(std::initializer_list<int> signals) {
  sigset_t set;
  sigset_t before;
  sigemptyset(&set);
  for (int signal : signals) sigaddset(&set, signal);
  NDP_CHECK(pthread_sigmask(SIG_BLOCK, &set, &before) == 0);
  return before;
}

void RestoreSignals(const sigset_t& mask) {
  NDP_CHECK(pthread_sigmask(SIG_SETMASK, &mask, nullptr) == 0);
}

Status RaiseFileLimit(std::uint64_t least) {
  rlimit limit{};
  if (getrlimit(RLIMIT_NOFILE, &limit) != 0) {
    return ErrnoError(errno, "read the limit of open files");
  }
  const rlim_t wanted = std::max<rlim_t>(kEnoughFiles, least);
  if (limit.rlim_cur < wanted) {
    rlimit raised = limit;
    raised.rlim_cur = std::max(limit.rlim_cur, std::min(limit.rlim_max, wanted));
    if (setrlimit(RLIMIT_NOFILE, &raised) == 0) limit = raised;
  }
  if (limit.rlim_cur >= least) return {};
  return Error(Code::kUnsupported, "the limit of open files (ulimit -n) is " +
                                       std::to_string(limit.rlim_cur) + ", expected at least " +
                                       std::to_string(least));
}

void LowerFileLimit() {
  rlimit limit{};
  if (getrlimit(RLIMIT_NOFILE, &limit) != 0) return;
  limit.rlim_cur = std::min(limit.rlim_cur, kEnoughFiles);
  limit.rlim_max = std::min(limit.rlim_max, kEnoughFiles);
  setrlimit(RLIMIT_NOFILE, &limit);  // lowering needs no privilege
}

std::string ExitStatus::Text() const {
  if (signal == 0) return "exit code " + std::to_string(code);
  const char* name = strsignal(signal);  // NOLINT(concurrency-mt-unsafe): safe in glibc
  return "signal " + std::to_string(signal) + " (" + (name != nullptr ? name : "unknown") + ")";
}

Child::Child(pid_t pid, bool own_group, std::function<void(ExitStatus)> on_exit)
    : pid_(pid), own_group_(own_group), on_exit_(std::move(on_exit)) {
  children[pid_] = this;
}

Child::~Child() {
  if (!running_) return;
  children.erase(pid_);
  Signal(SIGKILL);
  siginfo_t info{};
  waitid(P_PID, static_cast<id_t>(pid_), &info, WEXITED);
}

void Child::Signal(int signal) {
  // It was not waited for yet, so the id still belongs to this child.
  if (running_) kill(own_group_ ? -pid_ : pid_, signal);
}

void Child::Reap() {
  // Only now: as long as the child is not reaped, the group's id cannot belong to others.
  if (own_group_) kill(-pid_, SIGKILL);
  siginfo_t info{};
  if (waitid(P_PID, static_cast<id_t>(pid_), &info, WEXITED | WNOHANG) != 0 || info.si_pid == 0) {
    return;
  }
  running_ = false;
  children.erase(pid_);
  watch_.Cancel();
  const bool exited = info.si_code == CLD_EXITED;
  auto on_exit = std::move(on_exit_);
  if (on_exit) {
    on_exit({.code = exited ? info.si_status : 0, .signal = exited ? 0 : info.si_status});
  }
}

Result<std::unique_ptr<Child>> Spawn(EventLoop& loop, const SpawnOptions& options,
                                     std::function<void(ExitStatus)> on_exit) {
  if (options.argv.empty()) return Error(Code::kInvalidArgument, "start a program: no name given");
  const std::string context = "start " + options.argv[0];
  Attributes attributes;
  Prepare(options, attributes);
  const std::vector<char*> argv = Pointers(options.argv);
  const std::vector<char*> environment =
      options.environment ? Pointers(*options.environment) : std::vector<char*>();
  pid_t pid = 0;
  const int error = posix_spawnp(&pid, argv[0], &attributes.actions, &attributes.attributes,
                                 argv.data(), options.environment ? environment.data() : environ);
  if (error != 0) return ErrnoError(error, context);

  std::unique_ptr<Child> child(new Child(pid, options.own_group, std::move(on_exit)));
  NDP_TRY(child->fd_, OpenExitEvent(pid, context));
  child->watch_ =
      loop.Watch(child->fd_.get(), EventLoop::Ready::kRead, [self = child.get()] { self->Reap(); });
  return child;
}

EventLoop::Handle ReapOrphans(EventLoop& loop) {
  const auto reap = [] {
    // The kernel gives orphans to the main thread. __WNOTHREAD leaves the children of other threads
    // to them: NVML, for example, waits for its nvidia-modprobe.
    constexpr int kLook = WEXITED | WNOHANG | WNOWAIT | __WNOTHREAD;
    for (siginfo_t info{}; waitid(P_ALL, 0, &info, kLook) == 0 && info.si_pid != 0; info = {}) {
      if (const auto own = children.find(info.si_pid); own != children.end()) {
        own->second->Reap();
      } else {
        waitpid(info.si_pid, nullptr, WNOHANG);
      }
    }
  };
  reap();  // a script that has replaced itself with this program may have left some
  return loop.OnSignal(SIGCHLD, reap);
}

}  // namespace ndp::os
