"""Runs `ndp selftest`, and reads its results."""

import json
import os
import shutil
import stat
import subprocess

from support import privileges
from support.sim.container import Containers
from support.sim.node import BIN, LIMIT_S


def start(node, *args, before=(), driver_root="", env=None, program=BIN / "ndp"):
    privileges.note_branch()  # for root, the kernels run in a container
    (node.dir / "tmp").mkdir(exist_ok=True)
    return subprocess.Popen(
        [*before, program, "selftest", f"--driver-root-ctr-path={node.root / driver_root}",
         f"--host-root={node.root}", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}", *args],
        env=os.environ | {"TMPDIR": str(node.dir / "tmp")} | (env or {}),
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def finish(node, process, status):
    """Returns "result: message; next step" by the name of each check."""
    out, lines = process.communicate(timeout=10 * LIMIT_S)
    assert process.returncode == status, lines
    assert not list((node.dir / "tmp").iterdir())
    checks = json.loads(out)["checks"]
    needs_step = [each for each in checks if each["result"] == "failed" or each["warning"]
                  or (each["result"] == "skipped" and each["name"].endswith("kernel"))]
    assert all(each["nextStep"] for each in needs_step), lines
    return {each["name"]: f"{'warning' if each['warning'] else each['result']}: {each['message']}; {each['nextStep']}"
            for each in checks}


def selftest(node, *args, status=0, **how):
    return finish(node, start(node, "-o", "json", *args, **how), status)


def results(checks, word):
    return [text.partition(":")[0] for name, text in checks.items() if word in name]


class CudaTrace:
    """What programs do with the simulated libcuda from now on. In a container they cannot write that down."""

    def __init__(self, node):
        self.node = node
        self.before = ["setpriv", "--bounding-set=-sys_admin"] if privileges.can_mount() else []
        self.folder = node.root / ".ndp-sim/cuda"
        self.folder.mkdir()
        (self.folder / "calls").touch()

    def selftest(self, *args, **how):
        return selftest(self.node, *args, before=self.before, **how)

    def calls(self):
        """The UUID of the device, the kind of call, and its figure."""
        lines = (self.folder / "calls").read_text().split("\n")[:-1]
        return [(uuid, what, float(figure)) for uuid, what, figure in map(str.split, lines)]

    def figures(self, what, uuid):
        """Bytes for "allocated" (in all) and "copy"; seconds for the kernels "arithmetic" and "memory"."""
        return [figure for device, kind, figure in self.calls() if (device, kind) == (uuid, what)]

    def ptx(self):
        return [file.read_text() for file in self.folder.glob("*.ptx")]


def in_pod(node, devices, visible="void"):
    """Runs it in a pod that has these nodes of the machine. Returns its exit status and its output."""
    pod = Containers(node)
    dev = pod.folder("dev")
    shutil.rmtree(dev)
    dev.mkdir()
    os.mknod(dev / "null", 0o666 | stat.S_IFCHR, os.makedev(1, 3))
    for name in devices:
        (dev / name).parent.mkdir(exist_ok=True)
        (dev / name).touch()
    libraries = ":".join(f"/injected/{each.relative_to(node.root)}"
                         for pattern in ["usr/lib/wsl/lib", "usr/lib/*-linux-gnu"] for each in node.root.glob(pattern))
    done = pod.run(["ndp", "selftest"], {"/dev": dev},
                   {"NVIDIA_VISIBLE_DEVICES": visible, "LD_LIBRARY_PATH": libraries})
    return done.returncode, done.stdout
