"""Reboots of a node with GPU pods. The kubelet then uses its stored answers to Allocate again."""

import os
import signal

import pytest

from support.cluster.boot import REVERSED, start_ndp, until_listed
from support.cluster.cluster import EVENTS, PODS
from support.cluster.kubectl import until_printed
from support.cluster.pods import uuids_in
from support.containers import image
from support.sim.node import GPU, eventually

CDI = "--device-list-strategy=cdi-cri"
NEW_DRIVER = "575.57.08"


def pod_of(cluster, name, *args):
    until_listed(cluster, start_ndp(cluster, *args))
    return cluster.pod(name, {GPU: 1}).running()


def reboot(cluster, pods, changed=False):
    """Returns which pods survive. measure_reboots.py has the race; here the kubelet gets its pods after our list."""
    containers = [pod.reported_container() for pod in pods]
    try:
        with cluster.powered_off():
            cluster.sim("boot", *(["--order", REVERSED] if changed else []))
            if changed:
                cluster.sim("driver upgrade", "--version", NEW_DRIVER)
            plugin = start_ndp(cluster, CDI)
            cluster.api_server.send_signal(signal.SIGSTOP)
        until_listed(cluster, plugin)
    finally:
        cluster.api_server.send_signal(signal.SIGCONT)
    return [pod.survives(old) for pod, old in zip(pods, containers, strict=True)]


@pytest.fixture
def restored(cluster):
    """Later tests get the first driver and order back."""
    version = os.readlink(cluster.driver.libraries / "libcuda.so.1").removeprefix("libcuda.so.")
    order = ",".join(gpu["uuid"] for gpu in cluster.gpus())
    yield
    for plugin in cluster.plugins:
        plugin.stop()
    cluster.sim("driver upgrade", "--version", version)
    cluster.sim("boot", "--order", order)
    cluster.ndp("cleanup", "--force", f"--cdi-spec-dir={cluster.dir / 'cdi'}")


@pytest.mark.usefixtures("restored")
@pytest.mark.parametrize("cluster", ["1.34", "1.37"], indirect=True)
@pytest.mark.ci_feature
def test_pods_get_their_own_gpu_and_the_present_driver_or_are_rejected(cluster):
    pods = by_mounts, by_cdi = [pod_of(cluster, "mounts"), pod_of(cluster, "cdi", CDI)]
    gpus = [uuids_in(cluster, pod) for pod in pods]
    assert [len(each) for each in gpus] == [1, 1]
    assert reboot(cluster, pods) == [True, True]
    assert [uuids_in(cluster, pod) for pod in pods] == gpus

    nodes = by_cdi.gpu_nodes()
    assert reboot(cluster, pods, changed=True) == [False, True]
    assert uuids_in(cluster, by_cdi) == gpus[1] and by_cdi.gpu_nodes() != nodes
    assert any(path.endswith(f"/libcuda.so.{NEW_DRIVER}") for path in by_cdi.view().mounts)
    until_printed(cluster, "the order of the GPUs had changed", "why", by_mounts.name)
    eventually(lambda: len(cluster.advertised()[GPU]) == 16, "the GPU of the rejected pod is free")

    # The driver is loaded again, with other minor numbers. Only the container restarts.
    moved = pod_of(cluster, "moved")
    plugin = cluster.plugins[-1]
    registrations = plugin.metric("ndp_registrations_total")
    cluster.sim("boot", "--order", REVERSED)
    eventually(lambda: plugin.metric("ndp_registrations_total") > registrations, "it asks for PreStartContainer")
    cluster.kill(moved)
    eventually(lambda: "is no longer its device" in moved.container_status()["state"]["waiting"]["message"],
               "the container is refused")
    eventually(lambda: any(event["involvedObject"].get("name") == moved.name and event["reason"] == "Failed"
                           and "is no longer its device" in event["message"] for event in cluster.list(EVENTS)),
               "the kubelet's event of the pod has the reason")

    # As with the chart alone.
    container = by_cdi.reported_container()
    with cluster.powered_off():
        cluster.sim("boot")
        # The pod is so old that its events have expired.
        cluster.api("PATCH", f"{PODS}/{by_cdi.name}/status", {"status": {"startTime": "2020-01-01T00:00:00Z"}})
        cluster.api("DELETE", EVENTS)
    assert not by_cdi.survives(container)
    assert "install the package ndp" in until_printed(cluster, "lost in a reboot", "why", by_cdi.name)


def test_a_power_cut_also_ends_a_task_that_containerd_does_not_watch(cluster):
    """Such a task is left when the kubelet dies in the middle of StartContainer."""
    cluster.ctr("run", "--detach", "--null-io", "--snapshotter", cluster.snapshotter,
                "--cgroup", f"{cluster.cgroup}/unwatched", image.NAME, "unwatched", "/bin/sleep", "600")
    assert "unwatched" in cluster.ctr("tasks", "list", "--quiet")
    with cluster.powered_off():
        assert cluster.ctr("tasks", "list", "--quiet") == ""
    cluster.ctr("containers", "delete", "unwatched")
