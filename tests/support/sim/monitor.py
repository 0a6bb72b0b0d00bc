"""A stand-in for dcgm-exporter: a process that has all simulated GPUs open."""

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess

from support.sim.node import Node

# Arguments: the library, a directory as in /proc, and the link by which it is in the simulated /proc while it runs.
SOURCE = r"""
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>
int main(int argc, char** argv) {
  sigset_t term;
  sigemptyset(&term);
  sigaddset(&term, SIGTERM);
  sigprocmask(SIG_BLOCK, &term, NULL);
  symlink(argv[2], argv[3]);
  void *nvml = dlopen(argv[1], RTLD_NOW), *gpu;
  if (!nvml || ((int (*)(void))dlsym(nvml, "nvmlInit_v2"))()) return 1;
  for (int i = 0; !((int (*)(int, void**))dlsym(nvml, "nvmlDeviceGetHandleByIndex_v2"))(i, &gpu); i++) {}
  puts("holding");
  fflush(stdout);
  while (sigwaitinfo(&term, NULL) < 0) {}
  ((int (*)(void))dlsym(nvml, "nvmlShutdown"))();
  unlink(argv[3]);
  _exit(0);
}
"""


def monitor_command(root: pathlib.Path, pid: int = 40, name: str = "dcgm-exporter") -> list[str]:
    """Builds the program below the machine's root, and makes its /proc look like that of a node."""
    program = root / "monitor"
    if not program.exists():
        subprocess.run([os.environ.get("CC", "cc"), "-w", "-xc", "-o", program, "-", "-ldl"],
                       input=SOURCE, text=True, check=True)
    for folder, comm in ("2", "kthreadd"), (name, name):
        shutil.rmtree(root / "proc" / folder, ignore_errors=True)
        (root / "proc" / folder / "fd").mkdir(parents=True)
        (root / "proc" / folder / "comm").write_text(f"{comm}\n")
    for minor in range(16):
        (root / f"proc/{name}/fd/{minor}").symlink_to(f"/dev/nvidia{minor}")
    return [str(program), str(next(root.glob("usr/lib/*/libnvidia-ml.so.1"))), name, str(root / f"proc/{pid}")]


class Monitor:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, visible: bool = True) -> None:
        command = monitor_command(self.node.root)
        if not visible:
            shutil.rmtree(self.node.root / "proc/2")
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self.process.stdout and self.process.stdout.readline()

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.communicate()
            self.process = None
