"""`kubectl ndp why` for pods that waiting does not help."""

import pytest

from support.sim.node import GPU

REFUSED = {"phase": "Pending", "conditions": [{
    "type": "PodScheduled", "status": "False", "message": f"0/1 nodes are available: 1 Insufficient {GPU}."}]}
DELETED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
SHARED = f"{GPU}.shared"


@pytest.fixture
def fleet(fleet):
    fleet.add_node("n1", gpus=1, healthy=1)
    return fleet


def add_pod(fleet, name, node, metadata, **status):
    fleet.add_pod(f"ml/{name}", node, **status)
    fleet.api.objects[f"/api/v1/namespaces/ml/pods/{name}"]["metadata"].update(metadata)


def of_set(name):
    return {"ownerReferences": [{"kind": "ReplicaSet", "name": name}],
            "labels": {"pod-template-hash": name.rpartition("-")[2]}}


@pytest.mark.parametrize(("holder", "replicas", "unavailable", "stuck"), [
    (of_set("llm-old"), 1, "25%", True), (of_set("llm-old"), 3, "25%", True), (of_set("llm-old"), 9, 0, True),
    (of_set("llm-old"), 4, "25%", False), (of_set("llm-old"), 1, 1, False), (of_set("llm-new"), 2, "25%", False),
    (of_set("llm-b-old"), 1, "25%", False), (of_set("llm-old") | DELETED, 1, "25%", False)])
def test_a_rolling_update_that_waits_for_its_own_gpu(fleet, holder, replicas, unavailable, stuck):
    fleet.api.put("/apis/apps/v1/namespaces/ml/deployments/llm", spec={
        "replicas": replicas, "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": unavailable}}})
    add_pod(fleet, "holder", "n1", holder)
    add_pod(fleet, "new", "", of_set("llm-new"), **REFUSED)
    said = fleet.run("why", "ml/new")
    assert ("maxUnavailable: 1" in said, "ready: holder" in said, "wait until" not in said) == (stuck,) * 3, said
    fleet.add_node("other-pool", gpus=2, healthy=1)
    for cordoned in False, True:
        fleet.api.objects["/api/v1/nodes/other-pool"]["spec"] = {"unschedulable": cordoned}
        said = fleet.run("why", "ml/new")
        assert ("maxUnavailable: 1" in said) == stuck and "Broken devices: 1" in said, said
        # The pod may only lack a toleration for the free GPU, and then the old pod must stay.
        assert ("toleration" in said.partition("maxUnavailable")[0]) != cordoned, said


@pytest.mark.parametrize(("node", "metadata", "status", "step"), [
    ("n1", {}, {}, "wait until its grace period is over"),
    ("n1", {}, {"extendedResourceClaimStatus": {"resourceClaimName": "c"}}, "get ndp's pod running"),
    ("n1", {"finalizers": ["a.b/c"], "deletionGracePeriodSeconds": 0}, {"phase": "Failed"}, "removes this finalizer"),
    ("lost", {}, {}, "Only if the machine is off: kubectl delete pod --force -n ml job")])
def test_a_pod_that_cannot_end(fleet, node, metadata, status, step):
    add_pod(fleet, "job", node, DELETED | metadata, **status)
    assert step in " ".join(fleet.run("why", "ml/job").partition("Next step: ")[2].split())


@pytest.mark.parametrize(("offered", "gpus", "renamed"), [
    ([SHARED], None, True), (None, "2", True), ([SHARED, GPU], "4", False)])
def test_the_capacity_of_an_old_name_is_not_broken(fleet, offered, gpus, renamed):
    fleet.add_node("n1", gpus=2, healthy=0, more={SHARED: "8"}, labels={f"{GPU}.count": gpus} if gpus else {})
    add_pod(fleet, "job", "", {}, **REFUSED)
    if offered:
        fleet.add_plugin("n1", gpus=[], resources=[{"name": name, "capacity": 2} for name in offered])
        assert fleet.nodes()["n1"]["broken"] == (0 if renamed else 2)
    said = fleet.run("why", "ml/job")
    assert (f"Next step: request {SHARED}" in said, "Broken" not in said) == (renamed, renamed), said
