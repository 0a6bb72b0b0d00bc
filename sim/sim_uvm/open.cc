// In a program that preloads this library, /dev/nvidia-uvm of a simulated machine opens as the
// kernel module's node would.
#include <linux/fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdarg>
#include <filesystem>
#include <fstream>
#include <string>
#include <string_view>

#include "sim_state/uvm.h"

namespace {

// Only root's simulator makes device nodes, so dev.list says which of them exist.
bool IsRemoved(const char* path) {
  std::ifstream list(std::filesystem::path(path).parent_path() += ".list");
  for (std::string word; list >> word;) {
    if (word == "/dev/nvidia-uvm") return false;
  }
  return list.is_open();
}

}  // namespace

// NOLINTBEGIN(readability-identifier-naming, cert-dcl50-cpp): the C library's functions.

extern "C" [[gnu::visibility("default")]] int open(const char* path, int flags, ...) {
  unsigned mode = 0;
  if ((flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE) {
    va_list more;
    va_start(more, flags);
    mode = va_arg(more, unsigned);  // NOLINT(clang-analyzer-valist.Uninitialized): it is started
    va_end(more);
  }
  if ((flags & O_PATH) == 0 && std::string_view(path).ends_with("/dev/nvidia-uvm")) {
    if (IsRemoved(path) || ndp::sim::UvmHasFailed(path)) {
      errno = IsRemoved(path) ? ENOENT : EIO;
      return -1;
    }
    path = "/dev/null";
  }
  return static_cast<int>(syscall(SYS_openat, AT_FDCWD, path, flags, mode));
}

extern "C" [[gnu::visibility("default"), gnu::alias("open")]] int open64(const char* path,
                                                                         int flags, ...);

// NOLINTEND(readability-identifier-naming, cert-dcl50-cpp)
