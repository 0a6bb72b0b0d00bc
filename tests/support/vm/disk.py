"""The guest's disk: Debian from base.sh, the files in guest/, the node's programs and the simulator."""

import json
import pathlib
import shutil
import subprocess

import yaml

from support import ROOT
from support.containers import image
from support.containers.node import PROGRAMS
from support.sim.node import BIN

BASE = ROOT / "build/vm"
DRIVER = "550.163.01"
# Where the guest has the programs of tests/e2e.
NODE_PROGRAMS = {
    "usr/local/bin": ["containerd", "containerd-shim-runc-v2", "ctr", "kubelet", "nvidia-container-runtime"],
    "usr/bin": ["nvidia-cdi-hook"],
}
UNITS = ["systemd-networkd", "dropbear", "nvidia-kmod-load", "containerd", "kubelet"]
SIMULATOR = ["ndp-sim", "libnvidia-ml.so.1", "libcuda.so.1", "nvidia-cuda-mps-control"]


def _runtime_spec() -> str:
    spec = json.loads(subprocess.run([PROGRAMS / "ctr", "oci", "spec"], check=True, stdout=subprocess.PIPE).stdout)
    spec["mounts"].append({"destination": "/.ndp-sim", "type": "bind", "source": "/.ndp-sim", "options": ["bind"]})
    return json.dumps(spec)


def make(folder: pathlib.Path, files: dict[str, pathlib.Path]) -> pathlib.Path:
    """Writes the disk into `folder`. `files`: more of them, by their paths in the guest."""
    root = folder / "guest"
    subprocess.run(["cp", "-a", BASE / "root", root], check=True)
    shutil.copytree(ROOT / "tests/vm/guest", root, dirs_exist_ok=True)
    files = {
        **files,
        **{f"{place}/{name}": PROGRAMS / name for place, names in NODE_PROGRAMS.items() for name in names},
        **{f"opt/cni/bin/{name}": ROOT / "build/e2e/debian/usr/lib/cni" / name
           for name in ["bridge", "host-local", "loopback"]},
        **{f"opt/sim/{name}": BIN / name for name in SIMULATOR},
        **{f"opt/sim/{module.name}": module for module in BASE.glob("module/*.ko")},
        "root/sandbox.tar": image.make(folder),
    }  # fmt: skip
    for path, source in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / path)
    profile = yaml.safe_load((ROOT / "sim/profiles/dgx-h100.yaml").read_text()) | {"driver": DRIVER, "cuda": "12.4"}
    (root / "opt/sim/machine.yaml").write_text(yaml.safe_dump(profile))
    (root / "etc/containerd/spec.json").write_text(_runtime_spec())
    (root / "etc/hostname").write_text("node\n")
    (root / "etc/resolv.conf").write_text("")
    # ndp's CDI files call `nvidia-ctk hook NAME`.
    (root / "usr/bin/nvidia-ctk").write_text('#!/bin/sh\nshift\nexec nvidia-cdi-hook "$@"\n')
    (root / "usr/bin/nvidia-ctk").chmod(0o755)
    (kernel,) = (root / "usr/lib/modules").iterdir()
    for command in [["depmod", kernel.name],
                    ["systemctl", "--quiet", "enable", *UNITS]]:
        subprocess.run(["chroot", root, *command], check=True)
    disk = folder / "disk"
    subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", root, disk, "4G"], check=True)
    shutil.rmtree(root)
    return disk
