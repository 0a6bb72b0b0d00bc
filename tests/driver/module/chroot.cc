// Gives the stand-in to the container of `ndp selftest`, which runs no container-hook.sh.
#include <fcntl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <climits>
#include <cstdio>

#include "state.h"

namespace standin {

extern "C" [[gnu::visibility("default")]] int chroot(const char* root) {
  char path[PATH_MAX];
  const auto inside = [&](const char* name) {
    snprintf(path, sizeof(path), "%s%s", root, name);
    return path;
  };
  // The selftest mounts each library that it has loaded, so only its root has this one alone.
  if (access(inside("/dev/standin/module.so"), F_OK) == 0 &&
      access(inside("/dev/standin/machine"), F_OK) != 0) {
    if (mount("/dev/standin", inside("/dev/standin"), nullptr, MS_BIND, nullptr) != 0) {
      Die("cannot mount %s: %m", path);
    }
    mkdir(inside("/etc"), 0755);
    const int list = RealOpen(inside("/etc/ld.so.preload"), O_WRONLY | O_CREAT, 0644);
    if (dprintf(list, "/dev/standin/module.so\n") < 0) Die("cannot write %s: %m", path);
    RealClose(list);
  }
  return static_cast<int>(syscall(SYS_chroot, root));
}

}  // namespace standin
