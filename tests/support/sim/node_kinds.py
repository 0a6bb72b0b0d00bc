"""Kinds of nodes, imitated by the files that ndp reads and a stand-in for the runtime. None of these systems is run.

Each kind names the source of its layout. Its name is that of a row in docs/install.md.
Recorded answers depend on these kinds, so what else a platform does to a node is in node_variants.py.
"""

from __future__ import annotations

import dataclasses
import pathlib
from collections.abc import Callable

import yaml

from support import ROOT
from support.sim import driver_layouts
from support.sim.node import Node
from support.sim.runtime import RUNTIMES, start_runtime

CDI = "cdi-mounts"
ONLY_HOOKS = "cdi-annotations, cdi-cri"  # Tegra and WSL have no mounts
HOOKS = "create-symlinks update-ldcache enable-cuda-compat disable-device-node-modification update-application-profile"
CONTAINERD = "run/containerd/containerd.sock"
CONFIG = "etc/containerd/config.toml"
TOOLKIT_CONFIG = "etc/nvidia-container-runtime/config.toml"
HARDENED = ("accept-nvidia-visible-devices-envvar-when-unprivileged = false\n"
            "accept-nvidia-visible-devices-as-volume-mounts = true\n")
Files = dict[str, str]


def containerd(version: int, default: str = "runc", nvidia: str = "", more: str = "", program: str = "") -> str:
    """`nvidia`: the directory of NVIDIA's runtime, if containerd knows it. `more`: settings for Kubernetes.

    `program`: what the handler runc runs instead of runc.
    """
    cri = "plugins.'io.containerd.cri.v1.runtime'" if version > 2 else 'plugins."io.containerd.grpc.v1.cri"'
    text = f'version = {version}\n[{cri}]\n{more}\n[{cri}.containerd]\ndefault_runtime_name = "{default}"\n'
    text += f'[{cri}.containerd.runtimes.runc]\nruntime_type = "io.containerd.runc.v2"\n'
    if program:
        text += f'[{cri}.containerd.runtimes.runc.options]\nBinaryName = "{program}"\n'
    if nvidia:
        name = "nvidia" if default == "runc" else default
        text += f'[{cri}.containerd.runtimes.{name}]\nruntime_type = "io.containerd.runc.v2"\n'
        text += f'[{cri}.containerd.runtimes.{name}.options]\nBinaryName = "{nvidia}/nvidia-container-runtime"\n'
    return text


def running(version: str, *arguments: str) -> Files:
    """How containerd is started. ndp reads none of this."""
    return {"proc/700/comm": "containerd\n", "proc/700/cmdline": "\0".join(["containerd", *arguments, ""]),
            "proc/700/version": version}


def k3s(version: int) -> Files:
    """It adds NVIDIA's runtime as a class if it finds the program."""
    folder = "var/lib/rancher/k3s/agent/etc/containerd"
    imports = f'imports = ["/{folder}/config-v3.toml.d/*.toml"]\n' if version > 2 else ""
    socket = "run/k3s/containerd/containerd.sock"
    return {socket: "", **running("2.1" if version > 2 else "1.7", "-c", f"/{folder}/config.toml", "-a", f"/{socket}"),
            f"{folder}/config.toml": imports + containerd(version, nvidia="/usr/bin")}


def rke2(version: int) -> Files:
    """Only the file has the address."""
    file, socket = "var/lib/rancher/rke2/agent/etc/containerd/config.toml", "run/k3s/containerd/containerd.sock"
    return {socket: "", **running("2.1" if version > 2 else "1.7", "-c", f"/{file}"),
            file: containerd(version, nvidia="/usr/bin") + f'[grpc]\naddress = "/{socket}"\n'}


def wrapped(folder: str) -> Files:
    """The toolkit, with a wrapper in the place of each program."""
    return {f"{folder}/nvidia-container-runtime": "", f"{folder}/nvidia-ctk": "", f"{folder}/nvidia-ctk.real": HOOKS}


# The packages of NVIDIA/nvidia-container-toolkit.
TOOLKIT = {"usr/bin/nvidia-container-runtime": "", "usr/bin/nvidia-ctk": HOOKS,
           TOOLKIT_CONFIG: "#accept-nvidia-visible-devices-envvar-when-unprivileged = true\n"}
NEW = {CONTAINERD: "", CONFIG: containerd(3), **running("2.1")}
OLD = {CONTAINERD: "", CONFIG: containerd(2), **running("1.7")}
OPERATOR = "usr/local/nvidia/toolkit"
OPERATOR_SETTINGS = ('[nvidia-container-runtime]\nmode = "cdi"\n'
                     '[nvidia-container-runtime.modes.cdi]\ndefault-kind = "management.nvidia.com/gpu"\n')
WITH_RUNTIME = NEW | TOOLKIT | {CONFIG: containerd(3, "nvidia", "/usr/bin")}


@dataclasses.dataclass(frozen=True)
class Kind:
    name: str
    source: str
    files: Files
    strategy: str  # what `auto` chooses
    profile: str = "pcie-t4"
    nvidia_is_default: bool = False
    has_class: bool = False  # whether ndp's pod has the class of NVIDIA's runtime
    driver_root: str = "/"
    dev_root: str = "/"
    hook: str = "/usr/bin/nvidia-ctk"
    setting: str = ""  # what ndp tells the user to set
    has_shell: bool = True
    has_dra: bool = True
    layout: Callable[[driver_layouts.Files], object] | None = None
    can_start_nvml: bool = True  # in ndp's container

    def up(self, node: Node) -> None:
        profile = self.profile
        if profile == "gke":
            text = yaml.safe_load((ROOT / "sim/profiles/gke.yaml").read_text())
            node.dir.mkdir(exist_ok=True)
            profile = str(node.dir / "profile.yaml")
            pathlib.Path(profile).write_text(yaml.safe_dump(text | {"driverRoot": self.driver_root}))
        node.up(profile)
        if self.name == "Talos":
            (node.root / "usr/local").mkdir(exist_ok=True)
            next(node.root.glob("usr/lib/*-linux-gnu")).rename(node.root / "usr/local/lib")
        self.install(node.root)
        if self.layout:
            self.layout(driver_layouts.Files(node.root))
        if not self.can_start_nvml:
            node.sim("function", "--function", "nvmlInitWithFlags", "--error", "9")

    def install(self, root: pathlib.Path) -> None:
        """Also what the privileged container of the plugin sees of its own mounts."""
        mounts = "1 0 0:50 / / rw - overlay overlay rw\n"
        if self.nvidia_is_default or self.has_class:
            mounts += "2 1 8:1 /x /usr/lib64/libnvidia-ml.so.1 ro - ext4 /dev/sda1 rw\n"
        shell = {"bin/sh": ""} if self.has_shell else {}
        put(root, self.files | shell | {"proc/self/mountinfo": mounts})
        (root / "run/cdi").mkdir(parents=True, exist_ok=True)


def put(root: pathlib.Path, files: Files) -> None:
    """A socket among the files starts the runtime, and `running` restarts it."""
    sockets = [name for name in files if name.endswith(".sock")]
    for name, text in files.items():
        if name in sockets:
            continue
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(".new")
        new.write_text(text)
        new.chmod(0o755)
        new.rename(path)
    if not sockets and "proc/700/version" in files:
        sockets = [str(path.relative_to(root)) for path in RUNTIMES if path.is_relative_to(root)]
    for name in sockets:
        start_runtime(root, name)


KINDS = {kind.name: kind for kind in [
    Kind("kubeadm without the toolkit", "`containerd config default`", NEW, "driver-mounts"),
    Kind("kubeadm with the toolkit", "`nvidia-ctk runtime configure --set-as-default`",
         WITH_RUNTIME, "envvar", nvidia_is_default=True),
    Kind("kubeadm with a hardened toolkit", "NVIDIA/gpu-operator, issue 421",
         WITH_RUNTIME | {TOOLKIT_CONFIG: HARDENED}, CDI, nvidia_is_default=True),
    Kind("kubeadm with a hardened toolkit and containerd 1.7", "the same; containerd 1.7 has CDI off by default",
         OLD | TOOLKIT | {TOOLKIT_CONFIG: HARDENED, CONFIG: containerd(2, "nvidia", "/usr/bin", "enable_cdi = false")},
         "driver-mounts", nvidia_is_default=True, has_dra=False),
    Kind("k3s with the toolkit", "k3s-io/k3s, issue 4391, and the configuration that k3s 1.33 writes",
         k3s(3) | TOOLKIT, CDI),
    Kind("RKE2 with the toolkit", "public process lists of RKE2 1.33", rke2(3) | TOOLKIT, CDI),
    Kind("kubeadm with the GPU Operator's toolkit", "NVIDIA/gpu-operator 25.10, transformToolkitCtrForCDI",
         NEW | wrapped(OPERATOR) | {CONFIG: containerd(3, "nvidia", f"/{OPERATOR}"), "sbin/ldconfig": "",
                                    f"{OPERATOR}/.config/nvidia-container-runtime/config.toml": OPERATOR_SETTINGS},
         CDI, nvidia_is_default=True, hook=f"/{OPERATOR}/nvidia-ctk"),
    Kind("k0s with containerd 1.7", "k0sproject/k0s: the managed containerd.toml and the file that it imports",
         {"run/k0s/containerd.sock": "", "run/k0s/containerd-cri.toml": containerd(2, nvidia="/usr/bin"), **TOOLKIT,
          **running("1.7", "--address=/run/k0s/containerd.sock", "--config=/etc/k0s/containerd.toml"),
          "etc/k0s/containerd.toml": 'version = 2\nimports = [\n\t"/run/k0s/containerd-cri.toml",\n]\n'},
         "driver-mounts", has_dra=False),
    Kind("Talos", "siderolabs/talos: hack/cri-containerd.toml and cri-plugin.part; siderolabs/extensions: "
                  "nvidia-container-runtime/pkg.yaml and glibc/pkg.yaml",
         {CONTAINERD: "", CONFIG: "version = 3\n", **wrapped("usr/local/bin"), "sbin/ldconfig": "",
          **running("2.1", "--address", f"/{CONTAINERD}", "--config", "/etc/cri/containerd.toml"),
          "etc/cri/containerd.toml": 'version = 3\nimports = ["/etc/cri/conf.d/cri.toml"]\n',
          "etc/cri/conf.d/cri.toml": containerd(3, nvidia="/usr/local/bin",
                                                more='enable_cdi = true\ncdi_spec_dirs = ["/run/cdi"]')},
         CDI, hook="/usr/local/bin/nvidia-ctk", has_shell=False),
    Kind("GKE with Container-Optimized OS", "the driver root in the install guide of NVIDIA's DRA driver",
         OLD, "driver-mounts", "gke", driver_root="/home/kubernetes/bin/nvidia", has_dra=False),
    Kind("GKE with Ubuntu", "the driver root in Google's tutorial for DRA; the files in it are taken to be the same",
         OLD, "driver-mounts", "gke", driver_root="/opt/nvidia", has_dra=False),
    Kind("EKS with Amazon Linux 2023", "awslabs/amazon-eks-ami: nodeadm/internal/containerd/config2.template.toml",
         WITH_RUNTIME | {CONFIG: containerd(3, "nvidia", "/usr/bin", "enable_cdi = true")},
         "envvar", nvidia_is_default=True),
    Kind("AKS", "Azure/AgentBaker: aks-node-controller/parser/templates/containerd.toml.gtpl",
         OLD | TOOLKIT | {CONFIG: containerd(2, "nvidia-container-runtime", "/usr/bin")},
         "envvar", nvidia_is_default=True, has_dra=False),
    Kind("Bottlerocket", "bottlerocket-os/bottlerocket-kernel-kit: kmod-6.12-nvidia-r580.spec; "
                         "bottlerocket-core-kit: nvidia-container-toolkit-config-k8s",
         WITH_RUNTIME | {TOOLKIT_CONFIG: HARDENED}, CDI, nvidia_is_default=True, has_shell=False,
         layout=driver_layouts.bottlerocket),
    Kind("Oracle OKE", "oracle-quickstart/oci-hpc-oke names CRI-O; the driver is taken to be Ubuntu's",
         {"run/crio/crio.sock": "", **TOOLKIT}, CDI, layout=driver_layouts.ubuntu),
    Kind("minikube", "kubernetes/minikube: pkg/minikube/cruntime/docker.go",
         {"run/cri-dockerd.sock": "", **TOOLKIT}, "envvar", nvidia_is_default=True, has_dra=False,
         layout=driver_layouts.ubuntu),
    Kind("OpenShift with the GPU Operator's driver and toolkit",
         "the default directories of NVIDIA/gpu-operator and CRI-O",
         {"run/crio/crio.sock": "", "sbin/ldconfig": "",
          "etc/crio/crio.conf.d/99-nvidia.conf":
              '[crio.runtime.runtimes.nvidia]\nruntime_path = "/usr/local/nvidia/toolkit/nvidia-container-runtime"\n',
          **wrapped("usr/local/nvidia/toolkit")},
         CDI, "driver-container", driver_root="/run/nvidia/driver", dev_root="/run/nvidia/driver",
         hook="/usr/local/nvidia/toolkit/nvidia-ctk"),
    Kind("Jetson with k3s", "NVIDIA/k8s-device-plugin, issue 984", k3s(3) | TOOLKIT, ONLY_HOOKS, "jetson",
         has_dra=False),
    Kind("Jetson with k3s and containerd 1.7", "the same", k3s(2) | TOOLKIT, "envvar", "jetson",
         setting="runtimeClassName=nvidia", has_dra=False),
    Kind("WSL with k3s", "NVIDIA/OpenShell, issue 404", k3s(3) | TOOLKIT, ONLY_HOOKS, "wsl", has_dra=False),
]}
