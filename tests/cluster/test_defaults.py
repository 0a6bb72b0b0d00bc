"""The chart's real defaults: ndp sees the node's /, asks its containerd, and finds a driver container and the hook."""

import contextlib
import json
import pathlib
import subprocess
import time

import pytest

from support.api.fleet import kubectl
from support.cluster.cluster import CHART, OURS
from support.cluster.kubectl import until_printed
from support.containers.node import PROGRAMS, main_container
from support.sim.node import BIN, GPU, eventually

DRIVER = pathlib.Path("/run/nvidia/driver")
NEW_RUNC = PROGRAMS.parent / "runc/bin/runc"
SLICES = "/apis/resource.k8s.io/v1/resourceslices"
PAUSE = "nvidia.com/gpu.deploy.device-plugin"


def sh(script):
    subprocess.run(["bash", "-ec", script], check=True)


def restart_containerd(cluster):
    cluster.stop_containerd()
    cluster.start_containerd()


@pytest.fixture
def node(cluster):
    """All of this is in the tests' own mounts."""
    with contextlib.ExitStack() as undo:
        def do(script, opposite):
            sh(script)
            undo.callback(sh, opposite)

        cluster.reset_node()
        undo.callback(cluster.reset_node)
        undo.callback(restart_containerd, cluster)
        do(f"mount -t tmpfs -o mode=755 toolkit /usr/local/bin; cp {PROGRAMS}/nvidia-cdi-hook /usr/local/bin",
           "umount -l /usr/local/bin")
        if NEW_RUNC.exists():
            pathlib.Path("/usr/local/bin/runc").symlink_to(NEW_RUNC)
        # A pod with its own users needs a /proc without covered parts, and the GPUs' nodes in /dev.
        do(f"""mkdir -p /run/whole-proc /run/own-dev {DRIVER}
               mount -t proc proc /run/whole-proc
               mount -t tmpfs -o mode=755 dev /run/own-dev
               cp -a {cluster.root}/dev/{{nvidia*,dri}} /dev/{{null,zero,full,random,urandom,tty,kmsg,fd}} /run/own-dev
               mount --bind /dev/null /run/own-dev/null  # it stays on devtmpfs
               mount --rbind /run/own-dev /dev""", "umount -l /dev /run/own-dev /run/whole-proc")
        do("mount --make-shared /; mount --make-shared /run", "mount --make-private /; mount --make-private /run")
        # The driver's nvidia-modprobe makes a node that is still missing.
        do(f"""cd {cluster.root}; mv dev/nvidia-uvm uvm; mv dev.list list; grep -v 'uvm ' list >dev.list
               cp /bin/busybox .
               printf '#!/busybox sh\\n/busybox cp -a /uvm /dev/nvidia-uvm; /busybox cp /list /dev.list' >modprobe
               install modprobe usr/bin/nvidia-modprobe""",
           f"""cd {cluster.root}; mv uvm dev/nvidia-uvm; mv list dev.list; rm busybox modprobe usr/bin/nvidia-modprobe
               ! mountpoint -q {DRIVER} || umount -l {DRIVER}""")
        restart_containerd(cluster)
        undo.callback(cluster.clean)
        yield cluster


def offered(cluster):
    devices = [device for each in cluster.list(SLICES) for device in each["spec"].get("devices", [])]
    return cluster.offered_gpus() + sum("taints" not in each for each in devices)


def fault(cluster):
    env = {"PATH": str(kubectl().parent), "KUBECONFIG": str(cluster.kubeconfig), "HOME": str(cluster.dir)}
    done = subprocess.run([BIN / "kubectl-ndp", "-o", "json"], env=env, capture_output=True, check=False, timeout=120)
    return str(json.loads(done.stdout)["nodes"])


def check_pod(cluster, pod):
    said = cluster.run_in(pod.running(), "/bin/sh", "-c", "load libcuda.so.1; echo $NDP_VISIBLE_DEVICES")
    (gpu,) = [each for each in cluster.gpus() if f"/dev/nvidia{each['minor']}" in pod.gpu_nodes()]
    assert said.split() == ["/usr/local/ndp/lib64/libcuda.so.1", gpu["uuid"]]


@pytest.mark.parametrize("values", [[], ["--set=api=dra"]], ids=["device-plugin", "dra"])
def test_a_late_driver_own_users_and_a_bad_upgrade(node, values):
    node.helm("install", OURS, str(CHART), *values)
    node.until_logged(OURS, "nvidia-device-plugin-ctr", "DriverUnavailable")
    eventually(lambda: "driver" in fault(node), "`kubectl ndp` says why", pause=0.5)
    assert not all(each["ready"] for each in node.plugin_pods(OURS)[0]["status"]["containerStatuses"])
    sh(f"mount --bind {node.root} {DRIVER}")
    since = time.monotonic()
    node.until_logged(OURS, "nvidia-device-plugin-ctr", "driver session opened")
    eventually((node.root / "dev/nvidia-uvm").exists, "the device node is made")
    print(f"the driver was open and had its nodes after {time.monotonic() - since:.0f} s")
    eventually(lambda: offered(node) == 16, "the GPUs are offered", 180, pause=0.3)
    print(f"the API server had the GPUs after {time.monotonic() - since:.0f} s")
    node.rolled_out(gpus=0 if values else 16)
    assert [each["restartCount"] for each in node.plugin_pods(OURS)[0]["status"]["containerStatuses"]] == [0, 0]

    pod = node.pod("plain", {GPU: 1})
    if NEW_RUNC.exists():
        own_users = node.pod("users", containers=[main_container({GPU: 1})], hostUsers=False, hostNetwork=False)
        check_pod(node, own_users)
        assert node.run_in(own_users, "/bin/cat", "/proc/self/uid_map").split()[1] != "0"
    check_pod(node, pod)
    said = until_printed(node, "nothing is wrong with its GPU", "why", pod.name)
    assert "Evidence:" not in said and "Also," not in said

    node.helm("upgrade", OURS, str(CHART), *values, "--set=nvidiaDevRoot=/wrong")
    eventually(lambda: "does not take over" in (said := fault(node)) and "below /wrong" in said,
               "`kubectl ndp` gives the reason", 180, pause=1)
    node.kill(pod)
    pod.restarted(1)
    check_pod(node, pod)
    check_pod(node, node.pod("later", {GPU: 1}))
    assert offered(node) == 16


def test_pods_with_claims_end_while_the_operator_keeps_the_plugin_from_running(cluster):
    ready = pathlib.Path("/run/nvidia/validations/toolkit-ready")
    ready.parent.mkdir(parents=True, exist_ok=True)
    ready.touch()
    cluster.label_node({PAUSE: "true"})
    try:
        selector = PAUSE.replace(".", "\\.")
        cluster.helm("install", OURS, str(CHART), f"--set-string=nodeSelector.{selector}=true",
                     f"--set=api=dra,devicePlugin.waitForOperator=true,nvidiaDriverRoot={cluster.root}")
        eventually(lambda: offered(cluster) == 16, "the GPUs are offered", 180, pause=0.3)
        first, second = (pod.running() for pod in [cluster.pod("job", {GPU: 1}) for _ in range(2)])
        ready.unlink()
        cluster.label_node({PAUSE: "paused-for-driver-upgrade"})
        cluster.removed()
        cluster.until_logged(f"{OURS}-end-claims", "end-claims", "registered")
        first.remove()
        cluster.label_node({PAUSE: "true"})
        cluster.removed(f"{OURS}-end-claims")
        cluster.until_logged(OURS, "wait-for-operator", "registered")
        (own,) = cluster.plugin_pods(OURS)
        said = until_printed(cluster, "waits until the GPU Operator", "why", f"kube-system/{own['metadata']['name']}")
        assert "spec.nodeName=node" in said
        second.remove()
        ready.touch()
        cluster.rolled_out(gpus=0)
    finally:
        ready.touch()
        cluster.clean()
        cluster.reset_node()
