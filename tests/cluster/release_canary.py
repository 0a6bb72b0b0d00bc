"""The canaries of docs/observe.md and their rollbacks, on two nodes. `make migration-test`."""

import contextlib
import json
import subprocess

import pytest

from support.api.nvidia_shapes import DEPLOY, NVIDIAS, plain_manifest
from support.cluster.admin import admin
from support.cluster.cluster import DAEMONSETS, OURS
from support.cluster.nvidias import CHART_CONFIGS, Operator, chart_like_nvidias, image_of_other_plugin
from support.cluster.observe_guide import containers_on, follow, follow_twice
from support.cluster.second_node import SecondNode
from support.sim.node import GPU, eventually

__all__ = ["admin"]

SECOND = "/api/v1/nodes/second"
GPUS = {"node": 16, "second": 2}
RELEASE = f"nvdp-{OURS}"


@pytest.fixture(scope="module")
def second(machine):
    """Its default runtime is NVIDIA's."""
    node = SecondNode(machine)
    try:
        node.start(GPUS["second"])
        node.stop_containerd()
        node.start_containerd("nvidia")
        for mount in ["--bind", node.root / "sys/bus/pci/devices", "/sys/bus/pci/devices"], ["--make-shared", "/"]:
            subprocess.run([*node.enter, "mount", *mount], check=True)
        yield node
    finally:
        node.close()


def until_served(cluster, **by_ndp):
    """Each node has one ready plugin pod, which is or is not of ndp's chart, and advertises all its GPUs."""

    def serves(node):
        pods = cluster.list(f"/api/v1/namespaces/kube-system/pods?fieldSelector=spec.nodeName={node}")
        if len(pods) != 1 or "deletionTimestamp" in pods[0]["metadata"]:
            return False
        ready = {each["name"]: each["ready"] for each in pods[0]["status"]["containerStatuses"]}
        allocatable = cluster.api("GET", f"/api/v1/nodes/{node}")["status"]["allocatable"][GPU]
        return all(ready.values()) and ("agent" in ready) == by_ndp[node] and int(allocatable) == GPUS[node]

    eventually(lambda: all(map(serves, by_ndp)), f"ndp serves: {by_ndp}", 180, pause=0.1)


def start_pod(cluster, node):
    return cluster.pod("gpu", {GPU: 1}, nodeSelector={"kubernetes.io/hostname": node})


@contextlib.contextmanager
def only_the_canary_changes(cluster, admin):
    def other_node():
        node = cluster.api("GET", SECOND)
        return containers_on(cluster, "second"), node["metadata"]["labels"], node["status"]["allocatable"]

    until_served(cluster, node=False, second=False)
    here, there = start_pod(cluster, "node"), start_pod(cluster, "second")
    eventually(lambda: containers_on(cluster, "second")[there.name][0], "the other node has a GPU pod", 180)
    before = other_node()
    with cluster.untouched(here.running()):
        follow(admin, ".broken == 0")
        follow(admin, "kubectl ndp migrate")
        yield
        until_served(cluster, node=False, second=False)
        assert len(start_pod(cluster, "node").running().gpu_nodes()) == 1
    assert other_node() == before


def check_canary(cluster, admin):
    until_served(cluster, node=True, second=False)
    assert "16 GPUs, 16 healthy" in follow(admin, "node NODE status")
    assert len(start_pod(cluster, "node").running().gpu_nodes()) == 1


def try_separate_release(cluster, admin, remove, restore, daemonset):
    with only_the_canary_changes(cluster, admin):
        follow_twice(admin, "cat >canary.yaml")
        follow_twice(admin, remove, DAEMONSET=daemonset)
        eventually(lambda: daemonset not in follow(admin, "NAMESPACE get pods"), "NVIDIA's pod is gone", 180, pause=0.1)
        follow(admin, "NAMESPACE install ndp-canary")
        assert "still in use" in follow(admin, "NAMESPACE install ndp-canary", ok=False)
        follow(admin, "upgrade ndp-canary")
        assert "Add -f canary.yaml" in follow(admin, "upgrade ndp-canary", ok=False, **{" -f canary.yaml": ""})
        check_canary(cluster, admin)
        for step in "uninstall ndp-canary", restore, "ndp.canary-":
            follow_twice(admin, step, DAEMONSET=daemonset)


def install_old_release(second, cluster, admin):
    repository, tag = image_of_other_plugin(cluster, second).split(":")
    (admin.folder / "old.yaml").write_text(json.dumps({
        "image": {"repository": repository, "tag": tag}, "config": {"map": CHART_CONFIGS, "default": "whole"}}))
    admin.run(f"helm install nvdp {chart_like_nvidias(admin.folder / 'old')} -n NAMESPACE -f old.yaml "
              "--set nvidiaDriverRoot=null")


def test_from_a_canary_with_on_delete_to_the_fleet(second, cluster, admin):
    install_old_release(second, cluster, admin)
    until_served(cluster, node=False, second=False)
    for step in "kubectl ndp migrate", "get metadata", "instance=nvdp":
        follow(admin, step)
    until_served(cluster, node=True, second=False)
    assert "on 2 of 2 nodes" in follow(admin, "kubectl ndp check")


def test_both_canaries_and_then_the_fleet_from_a_helm_release(second, cluster, admin):
    install_old_release(second, cluster, admin)
    with only_the_canary_changes(cluster, admin):
        assert "REVISION: 3" in follow_twice(admin, "get metadata")
        follow(admin, "kubectl ndp migrate")
        admin.run("helm -n NAMESPACE upgrade nvdp deploy/chart -f ndp-values.yaml -f build/image.yaml")
        follow(admin, "instance=nvdp")
        check_canary(cluster, admin)
        follow_twice(admin, "rollback nvdp", REVISION="1")

    try_separate_release(cluster, admin, "--type=merge", "rollout undo", RELEASE)
    admin.plan()
    assert "on 2 of 2 nodes" in follow(admin, "kubectl ndp check")
    admin.run("\n".join(admin.rollback).replace("REVISION", "1"))
    until_served(cluster, node=False, second=False)


def test_a_canary_beside_a_plain_manifest(second, cluster, admin):
    cluster.api("POST", DAEMONSETS, plain_manifest(image_of_other_plugin(cluster, second)))
    try_separate_release(cluster, admin, "--type=merge", "rollout undo", NVIDIAS)


def test_a_canary_beside_the_operator(second, cluster, admin):
    labels = {f"{DEPLOY}.{each}": "true" for each in ("client", "device-plugin", "driver")}
    Operator(admin, labels)
    subprocess.run(["cp", "-r", "/run/nvidia", second.files / "run"], check=True)
    cluster.api("PATCH", SECOND, {"metadata": {"labels": labels}})
    try_separate_release(cluster, admin, "device-plugin=false", "device-plugin=true", NVIDIAS)


def test_the_printed_rollback_of_an_install_beside_the_old_plugin(second, cluster, admin):
    cluster.reset_node("1.34")
    cluster.api("POST", DAEMONSETS, plain_manifest(image_of_other_plugin(cluster, second)))
    until_served(cluster, node=False, second=False)
    install, *_ = admin.plan()
    admin.run(f"{install} --wait")
    admin.run("\n".join([*admin.rollback, f"kubectl -n NAMESPACE rollout status daemonset/{NVIDIAS}"]))
    until_served(cluster, node=False, second=False)
    assert len(start_pod(cluster, "node").running().gpu_nodes()) == 1
