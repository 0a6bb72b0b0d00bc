#include "state.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cstdarg>
#include <cstdio>
#include <cstdlib>

namespace standin {
namespace {

constexpr char kMachineFile[] = "/dev/standin/machine";
constexpr char kRecordsFile[] = "/dev/standin/records";

template <typename Content>
Content* Map(const char* path) {
  const int fd = RealOpen(path, O_RDWR | O_CLOEXEC);
  struct stat info{};
  if (fd < 0 || fstat(fd, &info) != 0) Die("cannot open %s: %m", path);
  // The records begin as zeros. The machine is written by kernel.py.
  if (info.st_size == 0 && ftruncate(fd, sizeof(Content)) == 0) info.st_size = sizeof(Content);
  if (info.st_size != sizeof(Content)) Die("%s should have %zu bytes", path, sizeof(Content));
  void* content = mmap(nullptr, sizeof(Content), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  if (content == MAP_FAILED) Die("cannot map %s: %m", path);
  RealClose(fd);
  return static_cast<Content*>(content);
}

// While a process lives, it locks the byte of the records that has its number.
struct Life {
  Process process;
  int fd;
};

flock ByteOf(Process process) {
  return {.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = process, .l_len = 1, .l_pid = 0};
}

const Life& OwnLife() {
  static const Life life = [] {
    const Life made{++TheRecords().last_process, RealOpen(kRecordsFile, O_RDWR | O_CLOEXEC)};
    flock byte = ByteOf(made.process);
    if (fcntl(made.fd, F_OFD_SETLK, &byte) != 0) Die("cannot lock %s: %m", kRecordsFile);
    return made;
  }();
  return life;
}

}  // namespace

// Mapped at their first use, because most programs never call the driver.
Machine& TheMachine() {
  static Machine* const machine = Map<Machine>(kMachineFile);
  return *machine;
}

Records& TheRecords() {
  static Records* const records = Map<Records>(kRecordsFile);
  return *records;
}

int GpuWithId(uint32_t id) {
  for (int gpu = 0; gpu < GpuCount(); ++gpu) {
    if (IdOf(gpu) == id) return gpu;
  }
  return kNoGpu;
}

Process ThisProcess() { return OwnLife().process; }

bool IsAlive(Process process) {
  if (process == 0 || process == ThisProcess()) return process != 0;
  flock byte = ByteOf(process);
  return fcntl(OwnLife().fd, F_OFD_GETLK, &byte) == 0 && byte.l_type != F_UNLCK;
}

Guard::Guard() {
  Shared& owner = TheRecords().guard_owner;
  Process expected = 0;
  while (!owner.compare_exchange_strong(expected, ThisProcess())) {
    if (!IsAlive(expected)) continue;  // the next try takes its place
    expected = 0;
    usleep(50);
  }
}

Guard::~Guard() { TheRecords().guard_owner = 0; }

int RealOpen(const char* path, int flags, unsigned mode) {
  return static_cast<int>(syscall(SYS_openat, AT_FDCWD, path, flags, mode));
}

int RealClose(int fd) { return static_cast<int>(syscall(SYS_close, fd)); }

void Die(const char* format, ...) {
  va_list arguments;
  va_start(arguments, format);
  vdprintf(STDERR_FILENO, format, arguments);
  va_end(arguments);
  dprintf(STDERR_FILENO, " (in the stand-in for the kernel module)\n");
  abort();
}

void Trace(const char* format, ...) {
  static const bool wanted = getenv("STANDIN_TRACE") != nullptr;
  if (!wanted) return;
  va_list arguments;
  va_start(arguments, format);
  vdprintf(STDERR_FILENO, format, arguments);
  va_end(arguments);
}

}  // namespace standin
