"""Containers with the mounts and variables that NVIDIA's deployments give our programs, on a simulated node."""

import dataclasses
import os
import pathlib
import shlex
import shutil
import subprocess

import pytest

from support.privileges import unshare
from support.sim.node import BIN, LIMIT_S

PLUGINS = "/var/lib/kubelet/device-plugins"
RUNTIME = {"NVIDIA_VISIBLE_DEVICES": "all", "NVIDIA_DRIVER_CAPABILITIES": "compute,utility"}


@dataclasses.dataclass
class Deployment:
    name: str  # as --deployed-by has it
    env: dict[str, str]  # of the plugin
    host: str = ""  # where the plugin has the node's /
    driver: str = ""  # where it has the driver's root; without it, it has only what NVIDIA's runtime adds
    fallback: str = "named,single"


def operator(driver, **env):
    """Its start script exports the last five variables."""
    root = "/" if driver == "/host" else "/run/nvidia/driver"
    return Deployment("gpu-operator", host="/host", driver=driver, fallback="empty", env={
        "PASS_DEVICE_SPECS": "true", "FAIL_ON_INIT_ERROR": "true", "DEVICE_ID_STRATEGY": "uuid",
        "MPS_ROOT": "/run/nvidia/mps", "NVIDIA_MIG_MONITOR_DEVICES": "all", "MIG_STRATEGY": "single",
        "CDI_ENABLED": "true", "NVIDIA_CDI_HOOK_PATH": "/usr/local/nvidia/toolkit/nvidia-cdi-hook", **env,
        "IS_HOST_DRIVER": str(root == "/").lower(), "NVIDIA_DRIVER_ROOT": root, "DRIVER_ROOT_CTR_PATH": driver,
        "NVIDIA_DEV_ROOT": root, "DEV_ROOT_CTR_PATH": driver})  # fmt: skip


DEPLOYMENTS = {
    # With hostPaths.rootFS, and the driver on the node.
    "operator-24.9": operator("/host", DEVICE_LIST_STRATEGY="envvar,cdi-annotations",
                              CDI_ANNOTATION_PREFIX="nvidia.cdi.k8s.io/", HOST_ROOT="/sysroot"),
    "operator-26.7": operator("/driver-root", DEVICE_LIST_STRATEGY="cdi-annotations,cdi-cri",
                              CDI_ANNOTATION_PREFIX="cdi.k8s.io/"),
    "chart": Deployment("nvidia-chart", {"MPS_ROOT": "/run/nvidia/mps"}),
    "chart-with-root": Deployment("nvidia-chart", {"MPS_ROOT": "/run/nvidia/mps", "NVIDIA_DRIVER_ROOT": "/"},
                                  host="/driver-root", driver="/driver-root"),
    "manifest": Deployment("manifest", {}),
}  # fmt: skip


class Containers:
    def __init__(self, node):
        if subprocess.run([*unshare(), "true"], check=False).returncode != 0:
            pytest.skip("needs root or user namespaces")
        self.node = node
        self.started = []
        self.on_overlay = False  # otherwise the root is a tmpfs

    def folder(self, name):
        (self.node.dir / name).mkdir(parents=True, exist_ok=True)
        return self.node.dir / name

    def command(self, argv, mounts, env):
        """`mounts`: by the path in the container."""
        node, root = self.node, self.folder("container")
        conda = str(BIN.resolve().parents[1] / "conda")  # the libraries of a build from conda-forge
        system = filter(os.path.exists, ["/usr", "/bin", "/lib", "/lib64", "/etc", "/dev", "/proc", conda])
        every = {path: path for path in [*system, str(BIN.resolve())]}
        # NVIDIA's runtime adds the driver's libraries and programs.
        every |= {"/injected": node.root, "/sys": node.root / "sys", "/proc/driver": node.root / "proc/driver"} | mounts
        if not (node.root / "proc/driver").exists():  # as on WSL
            del every["/proc/driver"]
        library = max(node.root.glob("usr/lib/*-linux-gnu"), key=lambda each: (each / "libnvidia-ml.so.1").exists())
        env = {key: value for key, value in os.environ.items() if key.endswith("SAN_OPTIONS")} | RUNTIME | {
            "PATH": f"{BIN.resolve()}:/injected/usr/bin:/usr/bin:/bin", "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "LD_LIBRARY_PATH": f"/injected/{library.relative_to(node.root)}", "KERNEL_LOG": "false"} | env
        steps = [["mount", "-t", "tmpfs", "container", root]]
        if self.on_overlay:
            layers = {name: root / name for name in ("lowerdir", "upperdir", "workdir")}
            options = ",".join(f"{name}={path}" for name, path in layers.items())
            steps += [["mkdir", *layers.values()], ["mount", "-t", "overlay", "-o", options, "container", root]]
        for inside, source in every.items():
            steps += [["mkdir", "-p", f"{root}{inside}"], ["mount", "--rbind", source, f"{root}{inside}"]]
        chroot = shutil.which("chroot", path="/usr/sbin:/usr/bin:/sbin")
        steps.append(["exec", chroot, root, "env", "-i", *(f"{key}={value}" for key, value in env.items()), *argv])
        return [*unshare(), "sh", "-ec", "\n".join(shlex.join(map(str, step)) for step in steps)]

    def run(self, argv, mounts, env):
        return subprocess.run(self.command(argv, mounts, env), stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True, timeout=LIMIT_S, check=False)

    def start(self, argv, mounts, env):
        with (self.node.dir / f"{pathlib.Path(argv[0]).name}.log").open("ab") as log:
            self.started.append(subprocess.Popen(self.command(argv, mounts, env), stdout=log, stderr=log))
        return self.started[-1]

    def config_mounts(self):
        return {"/config": self.folder("config"), "/available-configs": self.folder("available-configs")}

    def plugin_mounts(self, deployment):
        node = self.node
        mounts = {PLUGINS: node.kubelet_dir} | self.config_mounts()
        if deployment.name != "manifest":
            mounts |= {"/var/run/cdi": self.folder("cdi"), "/mps": self.folder("mps")}
        if deployment.name == "gpu-operator":
            mounts |= {"/run/nvidia/validations": self.folder("validations"), "/driver-root": self.folder("nothing")}
        if deployment.driver:
            mounts[deployment.driver] = node.root
        if deployment.host:
            mounts[f"{deployment.host}{PLUGINS}"] = node.kubelet_dir
            mounts[f"{deployment.host}/var/lib/kubelet/pod-resources"] = node.dir / "pod-resources"
        return mounts

    def close(self):
        for process in self.started:
            process.terminate()
        for process in self.started:
            process.wait(LIMIT_S)
