#include "locks.h"

#include <linux/futex.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <climits>
#include <ctime>

#include "commands.h"

namespace standin {
namespace {

constexpr uint64_t kInterfaceLock = 0;
uint64_t GpuLock(int gpu) { return 1 + gpu; }
uint64_t ClientLock(Handle client) { return uint64_t{ThisProcess()} << 32 | client; }

enum class GpuLocks { kNone, kOwn, kAll };

GpuLocks GpuLocksOf(Command command) {
  switch (command) {
    case Command::kGetPeerAbilities:
    case Command::kGetName:
    case Command::kCompareClocks:
    case Command::kGetLinkStates:
      return GpuLocks::kAll;
    case Command::kGetPersistence:
    case Command::kGetVirtualization:
    case Command::kGetComputeMode:
      return GpuLocks::kNone;
    default:
      return GpuLocks::kOwn;
  }
}

Ticket& Draw(uint64_t lock, bool exclusive) {
  for (Ticket& ticket : TheRecords().tickets) {
    if (ticket.process != 0) continue;
    ticket = {ThisProcess(), ++TheRecords().last_ticket, lock, exclusive};
    return ticket;
  }
  Die("too many threads wait for locks");
}

bool MustWait(const Ticket& own) {
  for (Ticket& other : TheRecords().tickets) {
    if (other.process == 0 || other.lock != own.lock || other.number >= own.number) continue;
    if (!own.exclusive && !other.exclusive) continue;
    if (IsAlive(other.process)) return true;
    other.process = 0;
  }
  return false;
}

// A process that is killed wakes nobody, so the wait is short.
void AwaitRelease(uint32_t releases_seen) {
  const timespec limit{.tv_sec = 0, .tv_nsec = 200'000'000};
  ++TheRecords().lock_waiters;
  syscall(SYS_futex, &TheRecords().lock_releases, FUTEX_WAIT, releases_seen, &limit);
  --TheRecords().lock_waiters;
}

}  // namespace

Locks::Locks() { Take(kInterfaceLock, true); }

Locks::Locks(const ControlCall& call, int gpu) {
  Take(kInterfaceLock, call.command == Command::kGetPersistence);
  if (!IsLegacy(call.command)) Take(ClientLock(call.client), true);
  const GpuLocks needed = GpuLocksOf(call.command);
  for (int each = 0; each < GpuCount(); ++each) {
    if (needed == GpuLocks::kAll || (needed == GpuLocks::kOwn && each == gpu)) {
      Take(GpuLock(each), true);
    }
  }
}

Locks::~Locks() {
  Records& records = TheRecords();
  {
    const Guard guard;
    for (int i = 0; i < count_; ++i) held_[i]->process = 0;
    ++records.lock_releases;
  }
  if (records.lock_waiters != 0) syscall(SYS_futex, &records.lock_releases, FUTEX_WAKE, INT_MAX);
}

void Locks::Take(uint64_t lock, bool exclusive) {
  Ticket*& ticket = held_[count_++];
  for (;;) {
    const uint32_t releases = TheRecords().lock_releases;
    {
      const Guard guard;
      if (ticket == nullptr) ticket = &Draw(lock, exclusive);
      if (!MustWait(*ticket)) return;
    }
    AwaitRelease(releases);
  }
}

}  // namespace standin
