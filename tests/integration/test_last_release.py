"""Each program works beside a plugin of the other release. Needs NDP_LAST_RELEASE."""

import contextlib
import json

import pytest

from support.api.agent import agent
from support.api.conditions import BOTH, until
from support.api.dra_agent import CLAIMS, DRIVER, agents
from support.sim.claims import prepared
from support.sim.dra import Dra
from support.sim.last_release import last_release, with_last_release
from support.sim.mps import Mps
from support.sim.node import GPU, LASTING, eventually
from support.sim.service import start_service

__all__ = ["agent", "agents"]

pytestmark = with_last_release


@pytest.fixture(params=["old plugin", "new plugin"])
def old_plugin(request):
    return request.param == "old plugin"


def release(old, module):
    return last_release([module]) if old else contextlib.nullcontext()


def serve(node, old, **plugin):
    """The machine is always that of this build's simulator, which cannot read the state of another version."""
    node.up()
    node.start_kubelet()
    with release(old, "sim.node"):
        started = node.start_plugin(config=LASTING, **plugin)
    node.wait_for(capacity=8, allocatable=8)
    node.await_events()
    return started


def test_kubectl_ndp(node, fleet, old_plugin):
    plugin = serve(node, old_plugin)
    assert node.allocate(1, pod="train")["devices"] == [node.uuid(0)]
    node.xid(0, 48)
    node.ndp("health", "fence", "1", "--reason=RMA 4711")
    node.wait_for(allocatable=6)
    eventually(lambda: plugin.status()["gpus"][0]["pods"], "the plugin knows the pod")
    fleet.add_node("n1", healthy=6)
    fleet.add_plugin("n1", **plugin.status())
    fleet.add_pod("default/train", "n1")
    fleet.api.objects["/api/v1/namespaces/default/pods/train"]["metadata"]["uid"] = "train"
    with release(not old_plugin, "api.fleet"):
        row, why, top = fleet.nodes()["n1"], fleet.run("why", "default/train"), fleet.run("top", "-A", "-o", "json")
    assert (row["broken"], row["fenced"]) == (2, 1) and "XID 48" in row["why"]
    assert "XID 48" in why
    assert [(pod["name"], pod["state"]) for pod in json.loads(top)["pods"]] == [("train", "broken")]


def test_the_agent(node, agent, old_plugin):
    serve(node, old_plugin, env={"AGENT_DIR": str(agent.link.parent)})
    with release(not old_plugin, "api.agent"):
        agent.start(*BOTH, "--repair-gpus=1")
    eventually(lambda: agent.published()["gpu.count"] == "8", "the node has its labels")
    until(agent, "True NoFaults", "True NoRepairNeeded")
    assert node.allocate(1, pod="train")["devices"] == [node.uuid(0)]
    node.xid(0, 79)
    agent.until_event("train", "Xid79", "GPU 0")
    until(agent, "False Xid79", "False Xid79")


def test_the_agent_with_dra(node, agents, old_plugin):
    node.up("dgx-h100", "--gpus", "2")
    agent, dra = agents(), Dra(node)
    dra.agent = agent.link.parent
    agent.api.put(f"{CLAIMS}/a".replace("/default/", "/ns/"), metadata={"uid": "a"}, status={
        "allocation": {"devices": {"results": [{"request": "gpu", "driver": DRIVER, "pool": "n1", "device": "gpu-0"}]}},
        "reservedFor": [{"resource": "pods", "name": "pod-a", "uid": "uid-a"}]})
    with release(not old_plugin, "api.agent"):
        agent.start()
    with release(old_plugin, "sim.node"):
        dra.serve(config=LASTING)
    assert dra.prepare("a") == prepared("a", "gpu-0")
    node.await_events()
    node.xid(1, 48)
    eventually(lambda: agent.api.devices() == {"gpu-0": [], "gpu-1": ["gpu.nvidia.com/xid"]}, "the slice has the taint")


def test_the_mps_pod(node, old_plugin):
    node.up("dgx-h100", "--gpus", "2")
    with contextlib.closing(Mps(node)) as daemon:
        with release(old_plugin, "sim.node"):
            plugin = daemon.start_plugin({"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 4}]}}})
        with release(not old_plugin, "sim.mps"):
            daemon.start()
        node.wait_for(allocatable=8)
        assert "CUDA_MPS_PIPE_DIRECTORY" in node.allocate(1)["response"]["envs"]
        # These are H100s, on which only the last release's MPS pod sets a compute limit.
        assert [each["reason"] for each in plugin.conditions()] == ([] if old_plugin else ["MpsUnsafeLimit"])


def test_the_service_gets_the_fences_of_the_pod(node, old_plugin):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    (node.dir / "fences.yaml").write_text("fences:\n- {index: 1, reason: RMA 4712}\n")
    with release(not old_plugin, "sim.node"):
        service = start_service(node)
    with release(old_plugin, "sim.node"):
        node.start_plugin(config={"health": {"fencesFile": str(node.dir / "fences.yaml")}})
    node.wait_for(capacity=2, allocatable=1)
    assert service.conditions("RMA 4712", index=1)


def test_a_rollout_keeps_faults_and_fences(node, old_plugin):
    """From the old plugin it is the upgrade, and from the new one the rollback. Each uses the other's commands."""
    first = serve(node, old_plugin)
    node.xid(0, 61)
    first.until_unhealthy(node.uuid(0), "Xid61")
    with release(not old_plugin, "sim.node"):
        node.ndp("health", "fence", "1", "--reason=RMA 4711")
        assert "released the driver" in node.ndp("release")
        node.ndp("resume")
        second = node.start_plugin(config=LASTING)
        eventually(lambda: second.status()["resources"], "the second plugin has its devices")
        assert first.stop() == 0
    node.wait_for(capacity=8, allocatable=6)
    eventually(lambda: {each["index"]: each["reason"] for each in second.conditions(blocks=True)} == {
        0: "Xid61", 1: "Fenced"}, "only the fault and the fence block")
    assert second.conditions("RMA 4711")
