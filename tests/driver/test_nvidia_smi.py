"""NVIDIA's real nvidia-smi gets the arguments of a reset. Only that of driver 550 checks them without a GPU."""

import pathlib
import subprocess

from support import realdriver
from support.sim.service import start_service

BRANCH = "550"
# It prints this after it has accepted its arguments.
NO_GPU = "Unable to determine the number of GPUs"
REAL = """#!/bin/sh
exec unshare --mount sh -c 'mount -t tmpfs dev /dev && mknod -m 666 /dev/nvidiactl c 1 3 && exec env "$@"' sh \\
  LD_PRELOAD={module} LD_LIBRARY_PATH={root}/{libraries} {root}/usr/lib/nvidia/current/nvidia-smi "$@"
"""


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


def test_it_accepts_all_arguments_of_a_reset(node):
    module = node.dir / "kernel_module.so"
    subprocess.run(["cc", "-shared", "-fPIC", f'-DVERSION="{realdriver.version(BRANCH)}"', "-o", module,
                    pathlib.Path(__file__).with_name("kernel_module.c")], check=True)
    real = script(node.dir / "real",
                  REAL.format(module=module, root=realdriver.root(BRANCH), libraries=realdriver.LIBRARIES))
    node.up()
    start_service(node)  # without a kubelet, the reset waits for no admission
    script(node.root / "usr/local/bin/nvidia-smi",
           f'#!/bin/sh\necho "$*" >>{node.dir}/calls\nexec {node.root}/usr/bin/nvidia-smi "$@"\n')
    node.ndp("reset", "3", "--dry-run")
    node.ndp("reset", "3")

    def accepts(call):
        return NO_GPU in subprocess.getoutput(f"{real} {call}")

    calls = set((node.dir / "calls").read_text().splitlines())
    assert len(calls) == 5 and [call for call in calls if not accepts(call)] == []
    assert not accepts("-i 0 --gpu-rese") and not accepts("-i 0 --query-gpu=persistence --format=csv")


def test_the_plugin_starts_it_with_the_nodes_library(node):
    node.up()
    realdriver.install(node, "535")
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(allocatable=8)
    # It has loaded the simulated NVML, which lacks NVIDIA's private interface.
    assert "Mismatch in versions" in " ".join(node.ndp("reset", "3", "--dry-run", ok=False).split())
