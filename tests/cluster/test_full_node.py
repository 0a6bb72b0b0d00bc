"""On a node at its pod limit, a new ndp pod waits for the old one instead of preempting another pod."""

import re

import pytest

from support.cluster.admin import Admin, labels
from support.cluster.cluster import NODE, OURS, PODS
from support.cluster.dra import published
from support.sim.node import GPU, eventually

FULL, LIMIT = "nvidia.com/ndp.full", 5
OWN_PODS = "/api/v1/namespaces/kube-system/pods"


@pytest.fixture(params=[("1.37", "device-plugin"), ("1.37", "dra"), ("1.34", "device-plugin")], ids="-".join)
def api(cluster, request):
    cluster.kubelet_args = (f"--max-pods={LIMIT}",)
    cluster.reset_node(request.param[0])
    yield request.param[1]
    cluster.kubelet_args = ()
    cluster.clean()
    cluster.reset_node()


def test_upgrades_rollbacks_and_deletions_preempt_no_pod(cluster, api, tmp_path):
    admin, values = Admin(cluster, tmp_path, None), [f"api={api}", "devicePlugin.env.HOST_ROOT=/driver-root"]

    def until_full(is_full=True):
        uid = cluster.api("GET", NODE)["metadata"]["uid"]
        eventually(lambda: labels(cluster).get(FULL) == (uid if is_full else None), "the label is right", 180, 0.3)

    def until_replaced(old):
        eventually(lambda: old not in cluster.names(OWN_PODS), "the old pod is gone", 180, 0.3)
        cluster.rolled_out(gpus=0 if api == "dra" else 16)
        if api == "dra":
            published(cluster, 16)
        (new,) = cluster.names(OWN_PODS)
        return new

    def until_one_waits():
        (new,) = eventually(lambda: [
            pod["metadata"]["name"] for pod in cluster.plugin_pods(OURS)
            if any(each.get("reason") == "Unschedulable" for each in pod["status"].get("conditions", []))
        ], "the new pod waits", 180, 0.3)
        return new

    def are_kept():
        return [pod["metadata"].get("deletionTimestamp") for pod in cluster.list(PODS)] == [None] * len(pods)

    cluster.deploy("install", *values)
    old = until_replaced("none")
    pods = [cluster.pod("gpu", {GPU: 1}).running(), *(cluster.pod("cpu").running() for _ in range(LIMIT - 2))]
    until_full()

    with cluster.untouched(*pods):
        cluster.deploy("upgrade", *values, "podAnnotations.revision=second")
        new = until_one_waits()
        for command in "kubectl ndp", f"kubectl ndp why kube-system/{new}":
            said = " ".join(admin.run(f"{command} || true").split())
            assert "the node node is full" in said
            (delete,) = re.findall(r"kubectl delete pod -n [\w-]+ [\w-]+", said)
            assert delete.endswith(old)
        admin.run(delete)
        assert until_replaced(old) == new and are_kept()

        assert FULL in labels(cluster)
        admin.run(f"kubectl delete pod -n kube-system {new} --wait=false")
        old = until_replaced(new)
        assert are_kept()

        # Kubernetes deletes an old pod that is not ready, so the label cannot block the rollback of a broken one.
        cluster.deploy("upgrade", *values, "image.tag=missing", "image.pullPolicy=Never")
        broken = until_one_waits()
        admin.run(f"kubectl delete pod -n kube-system {old}")
        eventually(lambda: "nodeName" in cluster.api("GET", f"{OWN_PODS}/{broken}")["spec"], "it is scheduled", 180)
        cluster.helm("rollback", OURS)
        old = until_replaced(broken)
        assert are_kept()

        cluster.helm("rollback", OURS, "1")
        until_one_waits()
        assert are_kept()

    pods.pop().remove()
    with cluster.untouched(*pods):
        until_replaced(old)
        until_full(False)
    assert are_kept()
