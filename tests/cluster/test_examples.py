"""The commands of the guides, as they are printed, with the files in examples/."""

import re

from support.cluster.admin import reader
from support.cluster.agent import sync_volumes
from support.cluster.cluster import NODE, OURS, ClusterPod
from support.cluster.mig import SMALL, changeable, check_device
from support.cluster.mps import MPS
from support.manual import example, samples, shows
from support.sim.node import eventually

__all__ = ["changeable", "reader"]

STATUS = f"kubectl -n kube-system exec daemonset/{OURS} -- ndp status"


class Applied(ClusterPod):
    """A pod that kubectl has created."""

    def __init__(self, cluster, directory):
        self.node = cluster
        self.name = self.full_name = example(f"{directory}/pod.yaml")[0]["metadata"]["name"]


def until_offered(cluster, gpus):
    """The kubelet would take up to a minute to update the ConfigMap in the pod."""
    eventually(lambda: len(cluster.plugin_pods(OURS)) == 1, "the old pod is gone", 180)
    sync_volumes(cluster)
    cluster.rolled_out(gpus=gpus)


def installed(cluster):
    """The release's objects, without the warnings, which differ between an installation and an upgrade."""
    return re.sub(r"(?m)^# WARNING .*\n", "", cluster.helm("get", "manifest", OURS))


def test_time_slicing_and_then_mps(cluster, reader):
    before = installed(cluster)
    reader.follow("time-slicing/values.yaml")
    shared = installed(cluster)
    reader.upgrade()
    assert installed(cluster) == shared != before
    reader.until_shown("kubectl get nodes")
    reader.until_shown("apply -f examples/time-slicing")
    assert len(Applied(cluster, "time-slicing").running().gpu_nodes()) == 1
    row = "…\n… 4 shares, time-slicing … default/sliced\n…"
    eventually(lambda: shows(row, reader.run(STATUS)), "the status shows the pod", pause=0.1)
    reader.follow("for name in second third")
    reader.run("kubectl wait --for=condition=Ready --timeout=3m pod second third && kubectl delete pod second third")
    reader.values.take_out(*example("time-slicing/values.yaml"))
    reader.follow("delete -f examples/time-slicing")
    reader.apply()
    assert installed(cluster) == before
    until_offered(cluster, 16)

    reader.follow("mps/values.yaml")
    reader.follow("apply -f examples/mps")
    until_offered(cluster, 64)
    assert "CUDA_MPS_PIPE_DIRECTORY" in Applied(cluster, "mps").running().view().env
    (first,) = cluster.plugin_pods(MPS)
    reader.follow("delete pod --wait=false")
    eventually(lambda: {pod["metadata"]["uid"] for pod in cluster.plugin_pods(MPS)} - {first["metadata"]["uid"]},
               "the MPS pod is replaced", 180, pause=0.1)


def test_undoing_a_memory_limit_keeps_only_the_values_of_another_guide(cluster, reader):
    reader.follow("pause-monitors/values.yaml", "docs/monitors.md")
    before = installed(cluster)
    (limit,) = example("time-slicing/memory-limit-values.yaml")
    reader.values.add(limit)
    reader.upgrade()
    assert all(word in installed(cluster) for word in ("memoryLimit", "cdi-mounts", "PAUSE_MONITORS"))
    reader.values.take_out(limit)
    reader.upgrade()
    assert installed(cluster) == before
    cluster.rolled_out()


def test_mig_and_back(changeable, reader):
    cluster = changeable
    before = installed(cluster)
    try:
        reader.follow("mig/values.yaml")
        reader.until_shown("apply -f examples/mig")
        check_device(cluster, Applied(cluster, "mig").running(), SMALL)
        eventually(lambda: cluster.api("GET", NODE)["status"]["allocatable"][SMALL] == "32", "all GPUs are divided")
        reader.follow("--kind mig-layouts")
        reader.follow("apply -f examples/mig/layouts.yaml")
        reader.follow("layout: inference")
        cluster.rolled_out(gpus=14)
        eventually(lambda: cluster.api("GET", NODE)["status"]["allocatable"][SMALL] == "8", "two GPUs are divided")
        reader.follow("delete -f examples/mig/pod.yaml")
        reader.follow("layout: all-disabled")
        cluster.rolled_out()
        reader.values.take_out({"mig": None, "migStrategy": None})
        reader.upgrade()
        assert installed(cluster) == before
        cluster.rolled_out()
    finally:
        cluster.clean()
        reader.run("kubectl delete --ignore-not-found -f examples/mig/layouts.yaml")
        for gpu in cluster.gpus():
            if gpu["migMode"]:
                cluster.sim("mig", "--gpu", gpu["uuid"], "--mode", "off")


def test_a_fault_is_the_event_that_the_guide_shows(cluster, reader):
    cluster.sim("set --recovery-action -1")  # otherwise only a reset would end the fault
    try:
        cluster.xid(0, 48)
        reader.until_shown("kubectl get events", "docs/monitoring.md")
        status = next(command for command, _ in samples("docs/monitoring.md") if command.endswith("NODE status"))
        said = reader.run(status.replace("NODE", "node"))
        assert "GPU 0 needs a reset" in said and "\n    kubectl ndp node node reset GPU-" in said
    finally:
        cluster.sim("set --recovery-action 0")
        reader.run(STATUS.replace("status", "health clear all"))
