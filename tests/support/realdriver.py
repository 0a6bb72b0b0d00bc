"""NVIDIA's real driver files, which tests/driver/unpack.sh takes from Debian's packages."""

import os
import pathlib
import shutil

from support import ROOT
from support.sim.node import Node

BRANCHES = ["535", "550"]
# Below a root.
LIBRARIES = f"usr/lib/{os.uname().machine}-linux-gnu/nvidia/current"


def root(branch: str) -> pathlib.Path:
    return ROOT / "build/driver" / branch


def persistenced_root(branch: str) -> pathlib.Path:
    """nvidia-persistenced and its library, which tests/driver/prepare.sh unpacks."""
    return ROOT / f"build/driver/persistenced-{branch}"


def jit_root(branch: str) -> pathlib.Path:
    """The library that compiles PTX, which tests/driver/prepare.sh unpacks."""
    return ROOT / f"build/driver/jit-{branch}"


def version(branch: str) -> str:
    return os.readlink(root(branch) / LIBRARIES / "libcuda.so.1").removeprefix("libcuda.so.")


def install(node: Node, branch: str) -> None:
    """Replaces the driver files of a simulated machine by the real ones. Only NVML stays simulated."""
    node.sim("driver upgrade", "--version", version(branch))
    name = f"libnvidia-ml.so.{version(branch)}"
    nvml = next(node.root.glob(f"usr/lib/*/{name}")).rename(node.dir / name)
    shutil.rmtree(node.root / "usr")
    shutil.copytree(root(branch), node.root, symlinks=True, dirs_exist_ok=True)
    nvml.replace(node.root / LIBRARIES / name)
