"""`kubectl ndp` against an API server."""

import json
import os
import subprocess

import pytest
from fakeapi import FakeApi
from simnode import BIN, LIMIT_S

GPU = "nvidia.com/gpu"


class Fleet:
    def __init__(self, folder):
        self.api = FakeApi(folder)

    def add_node(self, name, gpus=8, healthy=8):
        self.api.put(f"/api/v1/nodes/{name}", labels={"nvidia.com/gpu.product": "NVIDIA-L4"}, status={
            "capacity": {GPU: str(gpus)}, "allocatable": {GPU: str(healthy)},
            "conditions": [{"type": "Ready", "status": "True"}]})  # fmt: skip

    def add_pod(self, path, node=None, gpus=1, phase="Running", **status):
        namespace, name = path.split("/")
        limits = {GPU: str(gpus)} if gpus else {}
        self.api.put(f"/api/v1/namespaces/{namespace}/pods/{name}",
                     spec={"containers": [{"name": "c", "resources": {"limits": limits}}]}
                     | ({"nodeName": node} if node else {}),
                     status={"phase": phase, **status})  # fmt: skip

    def add_plugin(self, node, **document):
        """The device plugin, with its status document."""
        path = f"/api/v1/namespaces/gpu/pods/ndp-{node}"
        self.api.put(path, spec={"nodeName": node, "containers": [{"name": "nvidia-device-plugin-ctr"}]},
                     status={"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})  # fmt: skip
        self.api.objects[f"{path}:9440/proxy/status.json"] = document

    def run(self, *args, status=0, **env):
        """As kubectl starts it."""
        done = subprocess.run([BIN / "kubectl-ndp", *args], capture_output=True, text=True, timeout=LIMIT_S,
                              env=os.environ | {"KUBECONFIG": f"/none:{self.api.kubeconfig}"} | env, check=False)  # fmt: skip
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.api.stop()


def test_the_fleet(fleet):
    for name in ("n1", "n2", "n3"):
        fleet.add_node(name, healthy=7 if name == "n2" else 8)
    fleet.api.put("/api/v1/nodes/cpu", status={"capacity": {"cpu": "4"}})
    fleet.add_pod("ml/train", "n2", gpus=4)
    fleet.add_plugin("n2", conditions=[{"reason": "Xid79", "blocks": True, "index": 5, "gpu": "GPU-5",
                                        "message": "XID 79", "nextStep": "reset it"}])  # fmt: skip
    lines = [line.split(maxsplit=6) for line in fleet.run().splitlines()]
    assert lines == [["NODE", "MODEL", "GPUS", "ALLOCATABLE", "USED", "BROKEN", "WHY"],
                     ["n2", "L4", "8", "7", "4", "1", "GPU 5: XID 79. Next step: reset it"],
                     ["n1", "L4", "8", "8", "0", "0"],
                     ["n3", "L4", "8", "8", "0", "0"]]  # fmt: skip
    shown = json.loads(fleet.run("-o", "json"))
    assert shown["nodes"][0]["resources"] == {GPU: {"capacity": 8, "allocatable": 7, "used": 4}}

    fleet.api.refuse = {"/pods": 403}
    answer = fleet.run()
    assert "n2    L4        8            7     ?       1  the pods of the node cannot be read: 403" in answer
    assert "not known: which GPUs are in use: 403" in answer
    fleet.api.refuse = {"/nodes": 403}
    assert "cannot read the nodes: 403" in fleet.run(status=1)


def test_a_large_fleet_needs_few_requests(fleet):
    for i in range(1200):
        fleet.add_node(f"n{i}")
        fleet.add_pod(f"ml/p{i}", f"n{i}")
    fleet.api.requests.clear()
    assert fleet.run().count(" 1       0\n") == 1200
    assert fleet.api.requests == [*["GET /api/v1/nodes"] * 3, "GET /apis/apps/v1/daemonsets",
                                  *["GET /api/v1/pods"] * 3]  # fmt: skip


def test_why(fleet):
    fleet.add_node("n1", gpus=2, healthy=2)
    fleet.add_pod("ml/first", "n1", gpus=2, conditions=[{"type": "Ready", "status": "True"}])
    fleet.add_pod("ml/second", phase="Pending")
    fleet.add_pod("ml/none", "n1", gpus=0)
    fleet.add_plugin("n1", gpus=[{"index": 0, "uuid": "GPU-0"}])
    assert fleet.run("why", "ml/second").startswith("ml/second: no node has 1 nvidia.com/gpu free.\n")
    assert "nothing is wrong with its GPU" in fleet.run("why", "-n", "ml", "first")
    assert "no container asks for a GPU" in fleet.run("why", "ml/none")
    assert "default/first: there is no such pod" in fleet.run("why", "first", status=1)

    # If some permissions are missing, it answers with the data that it can read.
    fleet.api.refuse = {"/proxy/": 403, "/events": 403}
    answer = fleet.run("why", "ml/first")
    assert "ml/first: it runs on node n1" in answer
    assert "Not known: events: 403" in answer
    assert "Not known: state of the GPUs: the device plugin does not show its status: 403" in answer
    fleet.api.refuse = {"/nodes": 403}
    assert "the scheduler finds no node for it and its 1 nvidia.com/gpu" in fleet.run("why", "ml/second")


def test_bad_input(fleet):
    assert 'no context has the name "x"' in fleet.run("--context=x", status=1)
    assert "/none" in fleet.run("--kubeconfig=/none", status=1)
    assert "-o" in fleet.run("-o", "xml", status=2)


def test_a_node_whose_driver_has_never_worked_is_listed(fleet):
    fleet.api.put("/api/v1/nodes/new", labels={"nvidia.com/gpu.present": "true"},
                  status={"conditions": [{"type": "Ready", "status": "True"}]})  # fmt: skip
    assert "no device plugin runs on the node" in fleet.run()
    fleet.add_plugin("new", summary="No GPUs. The driver cannot be used.")
    assert "The driver cannot be used." in fleet.run()
    fleet.api.objects["/api/v1/namespaces/gpu/pods/ndp-new"]["status"] = {}
    fleet.api.refuse = {"/proxy/": 503}
    assert "not ready; see `kubectl logs -n gpu ndp-new`" in fleet.run()


def test_each_of_many_broken_nodes_has_its_reason(fleet):
    for i in range(25):
        fleet.add_node(f"n{i}", healthy=7)
        fleet.add_plugin(f"n{i}", conditions=[{"reason": "Xid79", "blocks": True, "message": "XID 79"}])
    assert fleet.run().count("XID 79") == 25


@pytest.mark.parametrize("status, answer", [
    ({"reason": "OutOfcpu"}, "it did not have enough cpu free"),
    ({"containerStatuses": [{"state": {"terminated": {"reason": "OOMKilled", "exitCode": 137}}}]}, "OOMKilled"),
    ({"containerStatuses": [{"state": {"terminated": {
        "reason": "StartError", "exitCode": 128, "message": "nvidia-container-cli: \x1b[2J"}}}]},
     "toolkit cannot use the driver"),
    ({"containerStatuses": [{"allocatedResourcesStatus": [{"resources": [{"health": "Unhealthy"}]}]}]},
     "its GPU is Unhealthy"),
])  # fmt: skip
def test_why_a_pod_has_failed(fleet, status, answer):
    fleet.add_node("n1")
    fleet.add_pod("ml/job", "n1", phase="Failed", **status)
    shown = fleet.run("why", "ml/job")
    assert answer in shown and "\x1b" not in shown


def test_why_says_which_gpus_a_pod_has_got(fleet):
    fleet.add_node("n1")
    fleet.add_pod("ml/with", "n1")
    fleet.add_pod("ml/without", "n1")
    assert "the state of its GPU is not known" in fleet.run("why", "ml/with")
    fleet.add_plugin("n1", driver={"platform": "nvml"}, gpus=[{"index": 3, "name": "L4", "pods": ["ml/with"]}])
    assert "It uses GPU 3 (L4)" in fleet.run("why", "ml/with")
    assert "finds no GPU that it holds" in fleet.run("why", "ml/without")


def test_why_knows_a_resource_whose_plugin_has_ended(fleet):
    fleet.add_node("n1", gpus=0, healthy=0)
    fleet.api.put("/api/v1/nodes/n2", status={"capacity": {"nvidia.com/mig-1g.5gb": "7"}})
    fleet.add_pod("ml/job", phase="Pending")
    assert "check that the device plugin runs" in fleet.run("why", "ml/job")


def test_why_shows_the_warnings_of_a_deleted_pod(fleet):
    fleet.api.put("/api/v1/namespaces/ml/events/e", type="Warning", reason="Xid79", message="GPU 5: XID 79",
                  involvedObject={"kind": "Pod", "name": "job"})  # fmt: skip
    assert "GPU 5: XID 79" in fleet.run("why", "ml/job", status=1)


def test_why_refuses_bad_input(fleet):
    for name in ("ml/", "ml/a/log", "a b", "a?watch=1"):
        assert "is not the name of a pod" in fleet.run("why", name, status=2)
    assert "only for the list" in fleet.run("why", "a", "-o", "json", status=2)
