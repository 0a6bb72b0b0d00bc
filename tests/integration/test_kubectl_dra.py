"""`kubectl ndp` on nodes with DRA. tests/cluster has the objects that Kubernetes itself makes."""

import pytest
from fakefleet import Fleet
from simnode import GPU

DRA = "/apis/resource.k8s.io/v1"
DRIVER = "gpu.nvidia.com"
REFUSED = [{"type": "PodScheduled", "message": "0/1 nodes"}]


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path, with_kubectl=False)
    add_class(fleet, DRIVER)
    yield fleet
    fleet.api.stop()


def add_class(fleet, name, resource=None, driver=DRIVER):
    fleet.api.put(f"{DRA}/deviceclasses/{name}", spec={"selectors": [{"cel": {"expression": f"driver == '{driver}'"}}],
                                                       "extendedResourceName": resource})


def add_slice(fleet, node, count, tainted=(), resource=GPU, generation=1, by_ndp=True):
    named = {"resourceName": {"string": resource}} if resource else {}
    devices = [{"name": f"gpu-{i}", "attributes": {"type": {"string": "gpu"}} | named,
                "taints": [{"effect": "NoSchedule" if i in tainted else "None"}]} for i in range(count)]
    fleet.api.put(f"{DRA}/resourceslices/{node}-{generation}",
                  metadata={"annotations": {"nvidia.com/ndp.writer" if by_ndp else "a": "b"}},
                  spec={"nodeName": node, "pool": {"generation": generation}, "devices": devices})


def add_claim(fleet, name, has=(), admin=False, **request):
    results = [{"driver": DRIVER, "pool": "n1", "device": f"gpu-{i}", "adminAccess": admin} for i in has]
    fleet.api.put(f"{DRA}/namespaces/ml/resourceclaims/{name}",
                  spec={"devices": {"requests": [{"exactly": {"deviceClassName": DRIVER} | request}]}},
                  status={"allocation": {"devices": {"results": results}}})


def why(fleet, claim=None, **source):
    """Of a pod without a node, which has this claim or else asks for a GPU."""
    by_claim = bool(claim or source)
    fleet.add_pod("ml/p", gpus=0 if by_claim else 1, phase="Pending", conditions=REFUSED)
    if by_claim:
        fleet.api.objects["/api/v1/namespaces/ml/pods/p"]["spec"]["resourceClaims"] = [
            {"name": "gpu"} | (source or {"resourceClaimName": claim})]
    return fleet.run("why", "ml/p")


def test_slices_and_claims_are_counted(fleet):
    eight = {"nvidia.com/gpu.count": "8"}
    add_class(fleet, "gpu.ndp.nvidia.com", GPU)
    # The kubelet still has the capacity of the device plugin.
    fleet.add_node("n1", 8, 0, eight)
    add_slice(fleet, "n1", 8, generation=1)
    add_slice(fleet, "n1", 8, tainted=[0, 1], generation=2)
    add_claim(fleet, "pair", has=[1, 2])
    add_claim(fleet, "admin", has=range(8), admin=True)
    fleet.add_pod("ml/plain", "n1", gpus=2, extendedResourceClaimStatus={"resourceClaimName": "pair"})
    for name, by_ndp in ("left-out", True), ("of-nvidia", False):
        fleet.add_node(name, 0, 0, eight)
        add_slice(fleet, name, 7, resource=None, by_ndp=by_ndp)
    nodes = fleet.nodes()
    assert nodes["n1"]["resources"] == {GPU: {"capacity": 8, "allocatable": 6, "used": 2}}
    assert nodes["left-out"]["resources"] == {DRIVER: {"capacity": 7, "allocatable": 7, "used": 0}}
    assert {name: (node["api"], node["broken"]) for name, node in nodes.items()} == {
        "n1": ("dra", 2), "left-out": ("dra", 1), "of-nvidia": ("dra", 0)}
    assert fleet.run().splitlines()[1].split()[:6] == ["n1", "L4", "8", "6", "2", "2"]
    add_claim(fleet, "eight", count=8)
    assert f"Free {DRIVER}: 7 on 2 nodes, 5 on 1 node" in why(fleet, "eight")
    fleet.api.refuse = {"/resourceclaims": 403}
    assert "not known: which GPUs claims hold: 403" in fleet.run()


def test_why_a_pod_waits(fleet):
    fleet.add_node("plugin")
    add_claim(fleet, "one")
    assert "need a node that offers its GPUs by DRA, and none does" in why(fleet, "one")
    fleet.api.delete("/api/v1/nodes/plugin")
    fleet.add_node("n1", 0, 0, {"nvidia.com/gpu.count": "2"})
    add_slice(fleet, "n1", 2)
    assert "the pod may not run there.\n" in why(fleet, "one")
    assert "no DeviceClass serves this name" in why(fleet)
    assert "its claim gone does not exist" in why(fleet, "gone")
    assert "no claim has been made from its template t" in why(fleet, resourceClaimTemplateName="t")
    add_class(fleet, "nic", driver="net.example.com")
    add_claim(fleet, "nic", deviceClassName="nic")
    assert "its resource claims are for other devices" in why(fleet, "nic")
    for name, request, says in [("typo", {"deviceClassName": "gpu"}, "the DeviceClass gpu, which does not exist"),
                                ("three", {"count": 3}, f"no node has 3 {DRIVER}, even if all are free"),
                                ("part", {"deviceClassName": "mig.nvidia.com"}, "dra.enabled=true"),
                                ("choosy", {"selectors": [{}]}, "or its claims do not accept them")]:
        add_claim(fleet, name, **request)
        assert says in why(fleet, name)

    add_claim(fleet, "shared", has=[0, 1])
    assert "has gpu-0 of node n1 already" in why(fleet, "shared")
    assert f"no node has 1 {DRIVER} free" in why(fleet, "one")
    # As with NVIDIA's driver and its class.
    add_slice(fleet, "n1", 2, resource=None, by_ndp=False)
    add_class(fleet, DRIVER, GPU)
    assert f"no node has 1 {GPU} free" in why(fleet)
    fleet.api.refuse = {"resource.k8s.io": 403}
    assert "the scheduler finds no node for it and its claims" in why(fleet, "one")


def test_mistakes_and_faults_with_claims_get_a_step_that_helps(fleet):
    fleet.add_node("n1", 0, 0, {"nvidia.com/gpu.count": "2"})
    add_slice(fleet, "n1", 2)

    def explain(claim, used=True, **pod):
        fleet.add_pod("ml/p", gpus=0, **pod)
        spec = fleet.api.objects["/api/v1/namespaces/ml/pods/p"]["spec"]
        spec["resourceClaims"] = [{"name": "gpu", "resourceClaimName": claim}]
        spec["containers"][0]["resources"] = {"claims": [{"name": "gpu"}]} if used else {}
        return " ".join(fleet.run("why", "ml/p").split())

    add_claim(fleet, "choosy", selectors=[{}])
    failed = [{"type": "PodScheduled", "message": "selector #0 on device gpu-0: CEL runtime error: no such key: a"}]
    assert "a selector of its claims fails" in explain("choosy", phase="Pending", conditions=failed)

    add_claim(fleet, "both", has=[0])
    assert "under resources.claims" in explain("both", used=False, node="n1")

    device = {"resourceID": "k8s.gpu.nvidia.com/claim=1-gpu-0", "health": "Unhealthy"}
    broken = [{"name": "main", "allocatedResourcesStatus": [{"name": "claim:gpu", "resources": [device]}]}]
    assert "delete the pod, so that" in explain("both", node="n1", containerStatuses=broken)
    fleet.api.objects[f"{DRA}/namespaces/ml/resourceclaims/both"]["status"]["reservedFor"] = [{}, {}]
    assert "delete all pods of the claim both" in explain("both", node="n1", containerStatuses=broken)

    fleet.api.put("/api/v1/namespaces/ml/events/e", type="Warning", reason="FailedPrepareDynamicResources",
                  message="the strategy MPS is not supported", involvedObject={"kind": "Pod", "name": "p"})
    assert "a claim cannot be changed" in explain("both", node="n1", phase="Pending")
