#include "sim_state/state.h"

#include <fcntl.h>
#include <linux/futex.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <climits>
#include <cstddef>
#include <ctime>
#include <string>

namespace ndp::sim {
namespace {

constexpr std::int64_t kSecond = 1'000'000'000;

// Each client locks a byte of its own. The bytes are past the end of the file and hold nothing.
constexpr off_t kSessionLocks = off_t{1} << 40;

struct flock SessionLock(unsigned client, short type) {
  struct flock lock{};
  lock.l_type = type;
  lock.l_whence = SEEK_SET;
  lock.l_start = kSessionLocks + client;
  lock.l_len = 1;
  return lock;
}

std::uint32_t* FutexWord(const std::atomic<std::uint32_t>& word) {
  static_assert(sizeof word == sizeof(std::uint32_t));
  return reinterpret_cast<std::uint32_t*>(const_cast<std::atomic<std::uint32_t>*>(&word));
}

}  // namespace

std::int64_t MonotonicNs() {
  timespec now{};
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * kSecond + now.tv_nsec;
}

std::uint64_t WallClockUs() {
  return std::chrono::system_clock::now().time_since_epoch() / std::chrono::microseconds(1);
}

Result<os::UniqueFd> LockFile(const std::filesystem::path& path) {
  os::UniqueFd fd(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!fd) return ErrnoError(errno, "open " + path.string());
  while (flock(fd.get(), LOCK_EX) != 0) {
    if (errno != EINTR) return ErrnoError(errno, "lock " + path.string());
  }
  return fd;
}

Result<std::shared_ptr<StateFile>> StateFile::Open(const std::filesystem::path& path) {
  constexpr std::size_t kSize = sizeof(StateFileContent);
  os::UniqueFd fd(open(path.c_str(), O_RDWR | O_CLOEXEC));
  const bool writable = static_cast<bool>(fd);
  if (!writable) fd.Reset(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  struct stat status{};
  if (!fd || fstat(fd.get(), &status) != 0) return ErrnoError(errno, "open " + path.string());
  const Error other_version(Code::kInvalidArgument,
                            path.string() + ": made by another version of ndp-sim");
  if (status.st_size != off_t{kSize}) return other_version;
  void* base = mmap(nullptr, kSize, PROT_READ | PROT_WRITE, writable ? MAP_SHARED : MAP_PRIVATE,
                    fd.get(), 0);
  // Only the clients' part is private.
  if (base == MAP_FAILED ||
      (!writable && mmap(base, offsetof(StateFileContent, clients), PROT_READ,
                         MAP_SHARED | MAP_FIXED, fd.get(), 0) == MAP_FAILED)) {
    return ErrnoError(errno, "map " + path.string());
  }
  std::shared_ptr<StateFile> file(
      new StateFile(path, static_cast<StateFileContent*>(base), writable));
  if (file->machine().magic != kMagic) return other_version;
  return file;
}

StateFile::~StateFile() { munmap(content_, sizeof *content_); }

void StateFile::Pause() {
  const timespec pause{.tv_sec = 0, .tv_nsec = 5000};
  nanosleep(&pause, nullptr);
}

Result<os::UniqueFd> StateFile::LockForWrite() const {
  if (writable_) return LockFile(path_);
  return Error(Code::kPermissionDenied, path_.string() + " cannot be written");
}

void StateFile::WakeAll() {
  std::atomic<std::uint32_t>& changes = content_->machine.changes;
  changes.fetch_add(1, std::memory_order_release);
  syscall(SYS_futex, FutexWord(changes), FUTEX_WAKE, INT_MAX, nullptr, nullptr, 0);
}

void StateFile::WaitForChange(std::uint32_t seen, std::int64_t timeout_ns) const {
  if (timeout_ns <= 0) return;
  const timespec timeout{.tv_sec = timeout_ns / kSecond, .tv_nsec = timeout_ns % kSecond};
  syscall(SYS_futex, FutexWord(machine().changes), FUTEX_WAIT, seen, &timeout, nullptr, 0);
}

Result<StateFile::Session> StateFile::OpenSession() {
  os::UniqueFd fd(open(path_.c_str(), (writable_ ? O_RDWR : O_RDONLY) | O_CLOEXEC));
  if (!fd) return ErrnoError(errno, "open " + path_.string());
  for (unsigned i = writable_ ? 0 : kMaxClients; i <= kMaxClients; ++i) {
    struct flock lock = SessionLock(i, i < kMaxClients ? F_WRLCK : F_RDLCK);
    if (fcntl(fd.get(), F_OFD_SETLK, &lock) != 0) continue;
    Client& client = clients().sessions[i];
    client.pid = static_cast<unsigned>(getpid());
    client.references = client.event_sets = 0;
    SetText(client.command, program_invocation_short_name);
    return Session{.lock = std::move(fd), .client = &client};
  }
  return Error(Code::kUnavailable, path_.string() + ": too many clients");
}

std::vector<const Client*> StateFile::Sessions() const {
  std::vector<const Client*> sessions;
  const os::UniqueFd fd(open(path_.c_str(), O_RDWR | O_CLOEXEC));
  for (unsigned i = 0; fd && i <= kMaxClients; ++i) {
    struct flock lock = SessionLock(i, F_WRLCK);
    if (fcntl(fd.get(), F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK) {
      sessions.push_back(&content_->clients.sessions[i]);
    }
  }
  return sessions;
}

}  // namespace ndp::sim
