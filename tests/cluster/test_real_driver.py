"""The chart on a node with Debian's real driver files. Only NVML is simulated."""

import filecmp
import pathlib
import re
import shutil
import subprocess

import pytest

from support import realdriver
from support.cluster.cluster import OURS
from support.sim.node import GPU, Node, eventually

BRANCH = "550"
LABEL = "nvidia.com/device-plugin.config"
SHARES = f"{{name: {GPU}, replicas: 2, memoryLimit: 5Gi, computeLimit: 40}}"
CONFIGS = {"default": "version: v1", "shared": f"sharing: {{mps: {{resources: [{SHARES}]}}}}"}


@pytest.fixture
def debian(cluster):
    """The cluster's GPUs below another driver root."""
    node = Node(cluster.dir / "debian")
    node.up("hgx-16")
    realdriver.install(node, BRANCH)
    yield node
    cluster.label_node({LABEL: None})


def ask(pod, *commands):
    """The compute limit, and the answers. The control daemon turns us away while ndp asks it."""
    lines = "; ".join(f"echo {command}" for command in ["get_default_active_thread_percentage", *commands])
    script = f"answer=$( ({lines}) | /usr/bin/nvidia-cuda-mps-control) && echo $answer; true"
    return eventually(lambda: pod.node.run_in(pod, "/bin/sh", "-c", script).split(), "MPS answers", pause=0.1)


def check_nvidia_smi_starts(cluster, debian):
    """In our image, and by chroot if the driver root is a whole system. It gets as far as the simulated NVML."""
    (pod,) = cluster.plugin_pods(OURS)
    plugin = next(each for each in pod["status"]["containerStatuses"] if each["name"] != "agent")

    def dry_run(name):
        container = plugin["containerID"].removeprefix("containerd://")
        shown = cluster.ctr("task", "exec", f"--exec-id={name}", container, "sh", "-c", "ndp reset 3 --dry-run; true")
        return " ".join(shown.split())

    shown = dry_run("direct")
    assert "run /driver-root/usr/lib/nvidia/current/nvidia-smi" in shown and "Mismatch in versions" in shown
    programs = [debian.root / "usr/lib/nvidia/current/nvidia-smi",
                debian.root / realdriver.LIBRARIES / "libnvidia-ml.so.1"]
    for library in set(re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True))):
        copy = pathlib.Path(f"{debian.root}{library}")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)
    shown = dry_run("chroot")
    # This is the answer of the simulated NVML, which cannot tell its own version without /proc/self.
    assert "run chroot /driver-root /usr/bin/nvidia-smi" in shown and "library version mismatch" in shown


@pytest.mark.ci_feature
def test_pods_get_the_real_libcuda_and_real_mps_has_the_limits(cluster, debian):
    real = realdriver.root(BRANCH)
    mps = debian.dir / "mps"
    cluster.deploy("install", f"nvidiaDriverRoot={debian.root}", f"mps.root={mps}", configs=CONFIGS)
    cluster.rolled_out()
    check_nvidia_smi_starts(cluster, debian)
    pod = cluster.pod("whole", {GPU: 2}).running()
    assert len(pod.gpu_nodes()) == 2
    loaded = cluster.run_in(pod, "/bin/load", "libcuda.so.1").strip()
    assert filecmp.cmp(f"{pod.view().root}{loaded}", real / realdriver.LIBRARIES / "libcuda.so.1", shallow=False)

    cluster.label_node({LABEL: "shared"})
    cluster.rolled_out(gpus=28)  # two GPUs are held as a whole
    client = cluster.pod("client", {GPU: 1}).running()
    memory = [f"get_default_device_pinned_mem_limit {position}" for position in range(16)]
    assert ask(client, *memory) == ["40.0"] + ["5G"] * 16

    # The real server runs in our image as a pod's user, and gets as far as it can without a GPU.
    ask(client, "start_server -uid 1000")
    eventually(lambda: "no CUDA-capable device" in (mps / GPU / ".status").read_text(), "the server loads libcuda")
