"""ndp as process 1 of its container, which inherits every process whose parent ends."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess

import pytest

from support.sim.node import BIN, WAIT_WITH_ENVVAR, eventually, needs_real_root

pytestmark = needs_real_root


def children(pid):
    """By /proc/PID/stat, because not every kernel lists them."""
    found = []
    for file in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(file.read_text().rpartition(") ")[2].split()[1]) == pid:
                found.append(int(file.parent.name))
    return found


@contextlib.contextmanager
def first_process(node, *args, script=""):
    """Yields its ID outside the namespace. `script` runs before it, in its own mounts."""
    with (node.dir / "first.log").open("w") as log:
        outer = subprocess.Popen(
            ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
             "sh", "-ec", script + '\nexec "$@"', "sh",
             BIN / "ndp", *args, f"--kubelet-socket={node.kubelet_dir}/kubelet.sock"], stderr=log)
    try:
        (pid,) = eventually(lambda: children(outer.pid), "it has started")
        eventually(lambda: pathlib.Path(f"/proc/{pid}/comm").read_text() == "ndp\n", "it is ndp")
        yield pid
        # Newer releases of unshare end by the signal that has ended their child.
        outer.sent.add(signal.SIGKILL)
        os.kill(pid, signal.SIGKILL)
        outer.wait()
    finally:
        outer.kill()
        outer.wait()


def roots(node):
    return f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}"


@pytest.mark.parametrize("command", ["device-plugin", "mps-control-daemon", "end-claims"])
def test_orphans_are_reaped(node, command):
    node.up("pcie-t4")
    node.start_kubelet()
    cdi = f"--cdi-spec-dir={node.dir}/cdi"
    args = {"device-plugin": [*roots(node), cdi], "end-claims": [cdi],
            "mps-control-daemon": [*roots(node), f"--mps-root-ctr-path={node.dir}"]}[command]
    with first_process(node, command, *args, script="true &") as pid:
        subprocess.run(["nsenter", "--pid", f"--target={pid}", "sh", "-c", "sleep 1000 & sleep 1000 &"], check=True)
        eventually(lambda: len(children(pid)) == 2, "it has the two orphans, and no other child")
        for orphan in children(pid):
            os.kill(orphan, signal.SIGKILL)
        eventually(lambda: not children(pid), "the orphans are reaped")


def test_the_wait_for_the_driver_leaves_no_process_and_ends_with_gpus(node):
    node.up("pcie-t4")
    node.sim("driver gone")
    node.start_kubelet()
    tools, calls = node.dir / "tools", node.dir / "calls"
    tools.mkdir()
    # The driver's programs, which leave a process behind.
    (tools / "chroot").write_text(f'#!/bin/sh\n{shutil.which("sleep")} 1000 &\necho "$2" >>{calls}\nexit 1\n')
    (tools / "chroot").chmod(0o755)
    with first_process(node, "device-plugin", *WAIT_WITH_ENVVAR, *roots(node), f"--cdi-spec-dir={node.dir}/cdi",
                       script=f"mount --bind {tools} /usr/local/sbin") as pid:
        eventually(lambda: calls.read_text().split()[:2] == ["nvidia-modprobe", "nvidia-smi"], "both programs have run")
        eventually(lambda: not children(pid), "nothing is left of them")
        node.sim("driver back")
        node.wait_for(capacity=4, allocatable=4)
