"""Turns a booted Machine into a node of a platform that has no driver yet. `install_driver` then acts as its installer.

support.sim.node_variants names the sources of these layouts.
"""

import contextlib
import os
import pathlib
import shutil
import subprocess

from support import realdriver
from support.containers.mounts import add_to
from support.containers.node import PROGRAMS
from support.realnvml import isolation
from support.realnvml.machine import LIBRARIES, WORK, Machine, write
from support.sim.driver_layouts import DRIVER_CONTAINER, GKE_COS
from support.sim.node import Node


def move(paths, directory):
    os.makedirs(directory, exist_ok=True)
    for path in list(paths):
        subprocess.run(["mv", path, directory], check=True)


class Platform:
    driver_root: str

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.spare = WORK / "driver"
        move([*LIBRARIES.glob("libcuda.so*"), *LIBRARIES.glob("libnvidia-*")], self.spare / "lib")
        move(pathlib.Path("/usr/bin").glob("nvidia-*"), self.spare / "bin")
        move(pathlib.Path("/dev").glob("nvidia*"), self.spare / "dev")
        move(["/proc/driver/nvidia"], self.spare / "proc")
        move(pathlib.Path("/sys/module").glob("nvidia*"), self.spare / "module")

    def load_module(self, dev: str | pathlib.Path) -> None:
        move(self.spare.glob("module/*"), "/sys/module")
        move(self.spare.glob("proc/*"), "/proc/driver")
        move(self.spare.glob("dev/*"), dev)


class Gke(Platform):
    """With Container-Optimized OS. The installer adds the driver to the node's cache."""

    driver_root = GKE_COS

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        (WORK / "kubernetes").mkdir()
        # The mounts end with the test's namespace.
        add_to(contextlib.ExitStack(), Node(WORK), pathlib.Path("/home"), [WORK / "kubernetes"])

    def install_driver(self) -> None:
        move(self.spare.glob("bin/*"), f"{GKE_COS}/bin")
        move(self.spare.glob("lib/*"), f"{GKE_COS}/lib64")
        with open("/etc/ld.so.conf", "a") as config:
            config.write(f"{GKE_COS}/lib64\n")
        subprocess.run(["ldconfig", "-X"], check=True)
        self.load_module("/dev")


class UsrLocal(Platform):
    """As on the recorded H200: the loader and the kernel's firmware path lead into /usr/local/nvidia."""

    driver_root = "/"
    directory = pathlib.Path("/usr/local/nvidia")

    def install_driver(self) -> None:
        version = next(self.spare.glob("lib/libnvidia-ml.so.*.*")).name.removeprefix("libnvidia-ml.so.")
        move(self.spare.glob("bin/*"), self.directory / "bin")
        move(self.spare.glob("lib/*"), self.directory / "lib64")
        shutil.copy(self.directory / "bin/nvidia-smi", "/usr/bin")
        for link in filter(os.path.islink, (self.directory / "lib64").iterdir()):
            pathlib.Path("/lib", link.name).symlink_to(link)
        (self.directory / "dev").mkdir()
        write(self.directory / f"firmware/nvidia/{version}/gsp_ga10x.bin", "firmware")
        write("/sys/module/firmware_class/parameters/path", f"{self.directory}/firmware\n")
        with open("/etc/ld.so.conf", "a") as config:
            config.write(f"{self.directory}/lib64\n")
        subprocess.run(["ldconfig", "-X"], check=True)
        self.load_module("/dev")


class OperatorWithStrayNvml(Platform):
    """The GPU Operator's driver container and toolkit. A package has left the NVML of another driver on the node."""

    driver_root = DRIVER_CONTAINER

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        (other,) = set(realdriver.BRANCHES) - {machine.branch}
        for file in (realdriver.root(other) / realdriver.LIBRARIES).glob("libnvidia-ml.so.*"):
            shutil.copy(file, LIBRARIES, follow_symlinks=False)
        machine.kernel.checks_version = True
        os.makedirs(DRIVER_CONTAINER)
        os.makedirs("/usr/local/nvidia/toolkit")
        shutil.copy(PROGRAMS / "nvidia-cdi-hook", "/usr/local/nvidia/toolkit")

    def install_driver(self) -> None:
        root = WORK / "driver-container"
        move(self.spare.glob("bin/*"), root / "usr/bin")
        move(self.spare.glob("lib/*"), f"{root}{LIBRARIES}")
        write(root / "etc/ld.so.conf", f"{LIBRARIES}\n")
        subprocess.run(["ldconfig", "-X", "-r", root], check=True)
        self.load_module(root / "dev")
        isolation.mount(root, DRIVER_CONTAINER, flags=isolation.BIND | isolation.RECURSIVE)
