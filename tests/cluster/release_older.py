"""What people do with ndp, on an older Kubernetes with its Helm and containerd. `make older-test`.

NDP_KUBERNETES is 1.25 or 1.31. The tests share one installation, and run in their order.
"""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import time

import pytest

from support.cluster.agent import CONFIGS, choose, offers, plugin_pod, until_event, until_node_event
from support.cluster.cluster import NODE, OURS, PODS
from support.cluster.kubectl import until_printed
from support.cluster.old_cluster import OldCluster
from support.cluster.pods import uuids_in
from support.containers.node import main_container
from support.manual import example
from support.sim.node import BIN, GPU, eventually
from support.sim.old_kubelet import TRACES, traces

VERSION = os.environ.get("NDP_KUBERNETES", "1.25")
HELM, CONTAINERD = {"1.25": ("3.9", "1.6"), "1.31": ("3.14", "1.7")}[VERSION]
DRIVER = pathlib.Path("/run/nvidia/driver")
OWN_PODS = "/api/v1/namespaces/kube-system/pods"
# Without admission policies, the agent labels its node only on request.
VALUES = {"config": {"map": CONFIGS}, **({"agent": {"labelNode": True}} if VERSION == "1.25" else {})}


def mount(*args):
    subprocess.run(["mount", *args], check=True)


def add_driver_container(cluster):
    """The pod can change the simulated GPUs through its read-only mount, and can run nvidia-smi."""
    root = cluster.root
    for name in ".ndp-sim", "dev", "proc":
        mount("--bind", root / name, root / name)
    shutil.copy(BIN / "ndp-sim", root)
    (root / "machine").mkdir()
    (root / "machine/root").symlink_to("..")
    script = root / "usr/local/bin/nvidia-smi"
    script.parent.mkdir(parents=True, exist_ok=True)
    script.write_text('#!/bin/sh\nroot=${0%/usr/local/bin/*}\nexec $root/ndp-sim nvidia-smi $root/machine "$@"\n')
    script.chmod(0o755)
    DRIVER.mkdir(parents=True)
    mount("--rbind", root, DRIVER)


@pytest.fixture(scope="module")
def machine():
    made = OldCluster(pathlib.Path(os.environ["NDP_E2E_DIR"]), os.environ["NDP_E2E_CGROUP"], VERSION)
    try:
        for path in "/", "/run":  # as with systemd
            mount("--make-shared", path)
        made.start()
        add_driver_container(made)
        made.install(OURS, **VALUES)
        made.rolled_out()
        yield made
    finally:
        made.close()


@pytest.fixture
def cluster(machine, request):
    yield machine
    if getattr(request.node, "failed", False):
        print(machine.plugin_logs(), "---- events", machine.warnings(), sep="\n")
    machine.api("DELETE", PODS)
    eventually(lambda: not machine.names(PODS), "the pods are gone", 180)
    choose(machine, None)
    offers(machine, 16)
    assert not machine.crashes()


def label(cluster, name):
    return cluster.api("GET", NODE)["metadata"]["labels"].get(f"nvidia.com/{name}")


def until_completed(cluster, pod):
    eventually(lambda: cluster.api("GET", f"{PODS}/{pod.name}")["status"]["phase"] == "Succeeded", "it completes", 180)


def test_the_programs_are_the_old_ones(cluster):
    info = cluster.api("GET", NODE)["status"]["nodeInfo"]
    assert cluster.api("GET", "/version")["gitVersion"].startswith(f"v{VERSION}.")
    assert info["kubeletVersion"].startswith(f"v{VERSION}.")
    assert info["containerRuntimeVersion"].startswith(f"containerd://{CONTAINERD}.")
    assert re.match(rf"v{HELM}\b", cluster.helm("version", "--short"))


def test_helm_test_computes_on_a_gpu(cluster):
    try:
        assert re.search(r"kernel: the CUDA test passed", cluster.helm("test", OURS, "--logs"))
    finally:
        cluster.api("DELETE", f"{OWN_PODS}/{OURS}-test")


def test_the_example_completes_and_its_gpu_is_free_again(cluster):
    spec = example("one-gpu/pod.yaml")[0]["spec"]
    spec["containers"][0] |= main_container({GPU: 1}, command=["/bin/sh", "-c", "load libcuda.so.1"])
    until_completed(cluster, cluster.pod("example", **spec))
    eventually(lambda: "16 free" in cluster.ndp("status"), "no GPU is in use", 120, pause=0.5)
    assert label(cluster, "gpu.count") == "16"


def test_the_kubelet_keeps_what_its_stand_in_keeps(cluster):
    pod = cluster.pod("job", restartPolicy="Never", containers=[main_container({GPU: 1})]).running()
    uid = pod.object()["metadata"]["uid"]
    cgroups = next(path for top in ("memory", "")
                   if (path := pathlib.Path(f"/sys/fs/cgroup/{top}{cluster.cgroup}/kubepods")).exists())
    for stage, act in {"running": lambda: None, "completed": lambda: cluster.kill(pod), "deleted": pod.remove}.items():
        act()
        eventually(lambda: traces(uid, pod.name, cluster.kubelet_dir, cgroups) == TRACES[stage],  # noqa: B023
                   f"the pod is {stage}", 120, pause=0.2)
    # It has been asked, and writes its checkpoint for the new list.
    choose(cluster, "shared")
    offers(cluster, 64)
    assert traces(uid, pod.name, cluster.kubelet_dir, cgroups) == TRACES["deleted"]


def test_a_fault_is_reported_and_reset_after_the_last_pod_was_deleted(cluster):
    pod = cluster.pod("job", {GPU: 1}).running()
    (gpu,) = uuids_in(cluster, pod)
    cluster.xid(gpu, 48)
    offers(cluster, 15)
    until_node_event(cluster, "Xid48")
    until_event(cluster, "Pod", {pod.object()["metadata"]["uid"]}, "XID 48")
    until_printed(cluster, "XID 48")
    until_printed(cluster, "XID 48", "why", pod.name)
    cluster.ndp("reset", gpu, "--no-wait")
    eventually(lambda: f"waits for pod default/{pod.name}" in " ".join(cluster.ndp("status").split()),
               "the reset waits", pause=0.5)
    pod.remove()
    eventually(lambda: cluster.offered_gpus() == 16, "the GPU is back", 180, pause=0.2)


def share_after_a_short_job(cluster):
    job = cluster.pod("job", restartPolicy="Never", containers=[main_container({GPU: 16}, command=["true"])])
    until_completed(cluster, job)
    choose(cluster, "shared")
    offers(cluster, 64)
    eventually(lambda: label(cluster, "gpu.replicas") == "4", "the labels follow")
    assert uuids_in(cluster, cluster.pod("shares", {GPU: 1}).running())


def test_the_sharing_changes_after_the_last_pod_has_completed(cluster):
    share_after_a_short_job(cluster)


def test_pods_outlast_a_rollout_and_a_restart_of_the_kubelet(cluster):
    pod = cluster.pod("stays", {GPU: 15}).running()
    with cluster.untouched(pod):
        cluster.install(OURS, **VALUES, image={"tag": f"{cluster.version}-next"})
        cluster.rolled_out()
        cluster.stop_kubelet()
        cluster._start_own_kubelet()
        eventually(lambda: len(cluster.advertised().get(GPU, [])) == 16 and pod.running(), "ndp has registered again")
        eventually(lambda: all(each["registration"]["registered"] for each in
                               json.loads(cluster.ndp("status", "-o", "json"))["resources"]), "it says so", pause=0.2)
        offers(cluster, 16)
        assert not uuids_in(cluster, cluster.pod("new", {GPU: 1}).running()) & uuids_in(cluster, pod)
    until_printed(cluster, "free", "why", cluster.pod("waits", {GPU: 1}).name)


def test_cgroups_tell_the_end_to_a_pod_without_the_nodes_root(cluster):
    cluster.install(OURS, **VALUES, nvidiaDriverRoot=str(DRIVER))
    cluster.rolled_out()
    assert "/" not in [volume.get("hostPath", {}).get("path") for volume in plugin_pod(cluster)["spec"]["volumes"]]
    share_after_a_short_job(cluster)


@pytest.mark.parametrize("is_last", [True, False])
def test_a_pod_that_is_deleted_by_force_keeps_its_gpus_while_it_runs(cluster, is_last):
    pod = cluster.pod("stubborn", terminationGracePeriodSeconds=3600, containers=[
        main_container({GPU: 16}, command=["/bin/sh", "-c", "while :; do sleep 1000; done"])]).running()
    process = pathlib.Path(f"/proc/{pod.view().pid}")
    if not is_last:
        cluster.pod("later").running()
    cluster.api("DELETE", f"{PODS}/{pod.name}?gracePeriodSeconds=0")
    choose(cluster, "shared")

    def is_shared():
        shared = len(cluster.advertised()[GPU]) == 64
        assert not (shared and process.exists())
        return shared

    # ndp asks the kubelet at once, and twice more within ten seconds.
    for _ in range(150):
        if is_shared():
            return
        time.sleep(0.1)
    with contextlib.suppress(ProcessLookupError):
        os.kill(int(process.name), signal.SIGKILL)
    eventually(is_shared, "the GPUs are shared", 120, pause=0.1)
