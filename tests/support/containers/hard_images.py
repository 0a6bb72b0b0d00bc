"""Imitated images with real clients, and containers of them with what ndp hands out, started directly by runc."""

from __future__ import annotations

import itertools
import json
import os
import pathlib
import re
import shutil
import subprocess

from support import ROOT, realdriver
from support.containers.image import LOADER
from support.containers.node import PROGRAMS
from support.sim.node import Node
from support.sim.node_kinds import KINDS
from support.sim.pods import Edits, Instance, edits_of

CLIENTS = ROOT / "build/clients"
COMPAT = CLIENTS / "compat/cuda-compat"  # only with micromamba
LIB = f"usr/lib/{os.uname().machine}-linux-gnu"
BRANCH = "535"
NUMBERS = itertools.count()


def run(*command: str | pathlib.Path, text: str = "") -> str:
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, input=text).stdout


def copy(source: str | pathlib.Path, target: pathlib.Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def make_base(root: pathlib.Path) -> pathlib.Path:
    """Like Debian with Python, ffmpeg, the EGL loader and the linker, but without a compiler in PATH."""
    for folder in "usr/bin", "usr/sbin", "usr/lib", "usr/lib64":
        (root / folder).mkdir(parents=True)
        (root / folder[4:]).symlink_to(folder)
    run("cc", "-xc", "-", "-o", root / "bin/load", text=LOADER)
    shutil.copytree("/usr/lib/python3.11", root / "usr/lib/python3.11", symlinks=True,
                    ignore=shutil.ignore_patterns("test", "config-*"))
    files = ["/usr/bin/python3", "/usr/bin/ffmpeg", "/usr/bin/ld.bfd",
             *(f"/{LIB}/{name}"
               for name in ["libEGL.so.1", "libffi.so.8", "libdl.so.2", "libpthread.so.0", "librt.so.1"])]
    for file in {*files, *re.findall(r"(/\S+) \(0x", run("ldd", *files)), "/sbin/ldconfig", "/etc/debian_version"}:
        copy(file, root / file[1:])
    copy("/bin/busybox", root / "bin/sh")
    for name in "libcudart.so.13", "triton_driver.py":
        copy(CLIENTS / name, root / "opt" / name)
    (root / "etc/ld.so.conf.d").mkdir()
    (root / "etc/ld.so.conf").write_text("include /etc/ld.so.conf.d/*.conf\n")
    run("/sbin/ldconfig", "-r", root)
    return root


def make_layer(root: pathlib.Path, libcuda: str, source: pathlib.Path, cached: bool = False,
               conf: str = "") -> pathlib.Path:
    """An image's own libcuda. `conf`: the file in ld.so.conf.d that names its directory."""
    file = root / libcuda
    copy(source, file)
    file.with_name("libcuda.so.1").symlink_to(file.name)
    for cuda in root.glob("usr/local/cuda-*"):
        cuda.with_name("cuda").symlink_to(cuda.name)
    (root / "etc/ld.so.conf.d").mkdir(parents=True)
    directory = f"/{os.path.dirname(libcuda)}"
    if conf:
        (root / "etc/ld.so.conf.d" / conf).write_text(directory + "\n")
    if cached:
        run("/sbin/ldconfig", "-X", "-r", root, directory)
    return root


class DriverNode(Node):
    """A node with NVIDIA's real driver files, in the directories of Debian or of Ubuntu."""

    def __init__(self, folder: pathlib.Path, like: str, profile: str = "pcie-t4") -> None:
        super().__init__(folder)
        self.up(profile)
        realdriver.install(self, BRANCH)
        shutil.copytree(CLIENTS / "graphics/usr", self.root / "usr", symlinks=True, dirs_exist_ok=True)
        if like == "Ubuntu":
            for file in (self.root / realdriver.LIBRARIES).iterdir():
                file.replace(self.root / LIB / file.name)
        KINDS["kubeadm without the toolkit"].install(self.root)
        self.hook = self.dir / "nvidia-cdi-hook"
        self.hook.symlink_to(PROGRAMS / "nvidia-cdi-hook")
        copy(self.hook, self.root / self.hook.relative_to("/"))

    def hand_out(self, api: str, strategy: str, toolkit: bool) -> Edits:
        """One GPU, from a plugin that then ends."""
        hook = [f"--nvidia-cdi-hook-path={self.hook}"] if toolkit else []
        ndp = Instance(self, api, f"--device-list-strategy={strategy}", *hook).serve(len(self.gpus()))
        edits = edits_of(self, ndp.admit("pod", "gpu-0"))
        ndp.end("pod")
        ndp.plugin.stop()
        self.close()
        self.kubelet = None
        for file in [self.dir / "cdi", *self.kubelet_dir.rglob(".ndp-claims"), *self.kubelet_dir.glob("kubelet_*")]:
            file.unlink()
        return edits

    def on_host(self, path: str) -> str:
        own = path.removeprefix("/var/lib/kubelet/device-plugins/")
        if own != path:
            return str(self.kubelet_dir / own)
        file = self.root / path[1:]
        # Debian's alternatives are absolute links.
        return self.on_host(str(file.readlink())) if file.is_symlink() and file.readlink().is_absolute() else str(file)

    def start(self, edits: Edits, layers: list[pathlib.Path], script: str, env: tuple[str, ...] = (),
              runtime: str | pathlib.Path = "runc") -> str:
        """The output of a container with user 1000 and a read-only root, or that of the runtime."""
        bundle = self.dir / f"container-{next(NUMBERS)}"
        for name in "root", "upper", "work":
            (bundle / name).mkdir(parents=True)
        numbers = {each["path"]: os.stat(self.on_host(each["path"])).st_rdev for each in edits["deviceNodes"]}
        (bundle / "config.json").write_text(json.dumps({
            "ociVersion": "1.0.2", "root": {"path": str(bundle / "root"), "readonly": True},
            "process": {"cwd": "/", "args": ["/bin/sh", "-c", script], "user": {"uid": 1000, "gid": 1000},
                        "env": ["PATH=/usr/bin", *env, *edits["env"]]},
            "mounts": [{"destination": "/proc", "type": "proc", "source": "proc"},
                       {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
                       *({"destination": each["containerPath"], "source": self.on_host(each["hostPath"]),
                          "options": ["rbind", "ro"]} for each in edits["mounts"])],
            "hooks": {name: [each for each in edits["hooks"] if each["hookName"] == name]
                      for name in ["createRuntime", "createContainer"]},
            "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}],
                      "cgroupsPath": f"{os.environ['NDP_E2E_CGROUP']}/{bundle.name}",
                      "resources": {"devices": [{"allow": False, "access": "rwm"}]},  # this machine may have a GPU
                      "devices": [{"path": path, "type": "c", "major": os.major(number), "minor": os.minor(number),
                                   "fileMode": 0o600} for path, number in numbers.items()]}}))
        options = f"lowerdir={':'.join(map(str, layers))},upperdir={bundle}/upper,workdir={bundle}/work"
        run("mount", "-t", "overlay", "-o", options, "image", bundle / "root")
        try:
            # crun does not work with a mix of cgroup v1 and v2, so it gets none.
            command = [runtime] if runtime == "runc" else [
                "unshare", "--mount", "sh", "-c",
                'mount -t tmpfs none /sys/fs/cgroup && exec "$0" --cgroup-manager=disabled "$@"', runtime]
            return subprocess.run([*command, "--root", self.dir / "state", "run", "--bundle", bundle, bundle.name],
                                  stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                                  text=True, timeout=120, check=False).stdout
        finally:
            run("umount", "--lazy", bundle / "root")
