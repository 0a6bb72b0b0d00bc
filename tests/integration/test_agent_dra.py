"""`ndp-kube agent --dra` against an API server that can be old, or fail. The tests write the plugin's files.

tests/cluster has the real API server.
"""

import json

import pytest

from support.api.agent import NODE, Agent
from support.api.dra_agent import CLAIMS, DRIVER, FIRST, SLICES, agents, gpus
from support.sim.node import LIMIT_S, eventually

__all__ = ["agents"]

WRITER = "nvidia.com/ndp.writer"


def put_claim(api, name, config=(), **status):
    results = [{"request": "a/b", "driver": DRIVER, "pool": "n1", "device": "gpu-0", "adminAccess": True},
               {"request": "nic", "driver": "net.example.com", "pool": "n1", "device": "nic-0"}]
    api.put(f"{CLAIMS}/{name}", status={"allocation": {"devices": {"results": results, "config": config}}} | status)


def test_without_the_option_it_only_passes_on_the_label(agents):
    agent = agents()
    agent.give("dra-slices.json", wanted=True, devices=gpus(1))
    agent.ask("a")
    Agent.start(agent)
    eventually((agent.link.parent / "mig.json").exists, "the agent has read its node")
    assert not (agent.link.parent / "dra-cluster.json").exists()
    agent.api.put(NODE, labels={"nvidia.com/ndp.api": "dra"})
    cluster = eventually(agent.read, "the label is passed on")
    assert (cluster["api"], cluster["usable"]) == ("dra", False) and "dra.enabled" in cluster["problem"]
    agent.api.put(NODE)
    eventually(lambda: agent.read()["api"] == "", "the label is gone")
    assert not [each for each in agent.api.requests if "resource.k8s.io" in each or "/version" in each]


def test_a_fault_costs_one_write_and_slices_come_back(agents):
    agent = agents().start()
    api = agent.api
    assert agent.publish(gpus(16, parts=7)) == ["POST", "POST"]
    assert agent.read() | {"published": ""} == {
        "version": 1, "nodeName": "n1", "api": "", "usable": True, "problem": "", "kubeletVersion": "v1.36.1",
        "serverVersion": "v1.37.2", "containerRuntimeVersion": "cri-o://1.36", "dropsTaints": False, "published": "",
        "publishProblem": ""}
    assert [len(each["spec"]["devices"]) for each in api.slices()] == [63, 49]
    # The devices of GPU 9 would be in both slices if they were cut after the 64th.
    assert agent.publish(gpus(16, [9], parts=7)) == ["PUT"]
    since = api.slices()[1]["spec"]["devices"][0]["taints"]
    assert agent.publish(gpus(16, [9, 10], parts=7)) == ["PUT"]
    assert api.slices()[1]["spec"]["devices"][0]["taints"] == since
    assert [each["spec"]["pool"] for each in api.slices()] == [
        {"name": "n1", "generation": 1, "resourceSliceCount": 2}] * 2
    assert agent.publish(gpus(16, [0], parts=7)) == ["PUT", "PUT"]
    assert [each["spec"]["pool"]["generation"] for each in api.slices()] == [2, 2]
    assert agent.publish(gpus(2)) == ["PUT", "DELETE"]
    assert api.objects[FIRST]["spec"]["pool"] == {"name": "n1", "generation": 3, "resourceSliceCount": 1}

    writes = len(api.writes)
    api.delete(FIRST)
    eventually(lambda: api.devices() == {"gpu-0": [], "gpu-1": []}, "the slice is back")
    api.put(NODE, metadata={"uid": "again"}, status={"nodeInfo": {"kubeletVersion": "v1.37.0"}})
    eventually(lambda: api.objects[FIRST]["metadata"]["ownerReferences"][0]["uid"] == "again", "the new node owns it")
    eventually(lambda: agent.read()["kubeletVersion"] == "v1.37.0", "the kubelet's upgrade is passed on")
    with api.changed:
        api.store(FIRST, api.slices()[0] | {"spec": api.objects[FIRST]["spec"] | {"devices": gpus(3)}})
    eventually(lambda: len(api.devices()) == 2, "a change by another program is undone")
    api.stop()
    agent.give("dra-slices.json", wanted=True, devices=[])
    eventually(lambda: "cannot connect" in agent.read()["publishProblem"], "the plugin learns of the trouble")
    assert agent.read()["usable"]
    api.start()
    eventually(lambda: not api.devices() and not agent.read()["publishProblem"], "the slice is empty")
    assert api.writes[writes:] == ["POST", "PUT", "PUT", "PUT"]


def test_slices_of_nvidias_driver_go_only_when_ndp_serves(agents):
    agent = agents()
    api = agent.api
    theirs = f"{SLICES}/n1-gpu.nvidia.com-x7k2p"
    api.put(theirs, spec={"nodeName": "n1", "pool": {"name": "n1", "generation": 7}, "devices": gpus(1)})
    agent.start()
    assert agent.publish([], wanted=False) == []
    assert agent.publish(gpus(2)) == ["POST", "DELETE"]
    assert [each["spec"]["pool"]["generation"] for each in api.slices()] == [8]
    # A new pod has no file yet.
    (agent.link.parent / "dra-slices.json").unlink()
    (agent.link.parent / "dra-cluster.json").unlink()
    agent.start()
    eventually(agent.read, "the new agent knows the cluster")
    assert api.devices()
    assert agent.publish([], wanted=False) == ["DELETE"]


def test_a_device_is_left_out_if_the_server_drops_its_taint_or_refuses_it(agents):
    agent = agents()
    api = agent.api
    agent.start()
    agent.publish(gpus(2) + [{"name": "not_valid"}])
    assert api.devices() == {"gpu-0": [], "gpu-1": []}
    assert agent.read()["publishProblem"].startswith("not_valid is left out: 422")
    api.drops_taints = True
    agent.publish(gpus(2, [0]))
    assert api.devices() == {"gpu-1": []} and agent.read()["dropsTaints"] and not agent.read()["publishProblem"]

    agent.stop()
    agent = agents().start()
    agent.publish(gpus(2))
    assert agent.read()["dropsTaints"]
    assert agent.publish(gpus(2, [1])) == ["PUT"]
    assert api.devices() == {"gpu-0": []}


def test_the_plugin_learns_that_the_server_drops_shares(agents):
    agent = agents().start()
    shared = [each | {"allowMultipleAllocations": True} for each in gpus(2)]
    agent.publish(shared[:1])
    assert "dropsShares" not in agent.read()
    agent.api.drops_shares = True
    assert agent.publish(shared) == ["PUT"] and agent.read()["dropsShares"]
    agent.stop()
    agent = agents().start()
    agent.publish(gpus(2))
    assert agent.read()["dropsShares"]


def test_the_later_agent_wins_until_it_is_gone(agents):
    old = agents().start()
    api = old.api
    old.publish(gpus(2))
    new = agents().start()
    new.publish(gpus(3))
    writer = api.objects[FIRST]["metadata"]["annotations"][WRITER]
    start = len(api.events)

    def changes():
        return [each for _, _, path, each in api.events[start:] if path == FIRST]

    eventually(lambda: [each["metadata"]["annotations"][WRITER] for each in changes()].count(writer) >= 2,
               "the new agent has objected twice")
    assert {len(each["spec"]["devices"]) for each in changes()} == {3}
    new.stop()
    eventually(lambda: len(api.devices()) == 2, "the old agent takes over after a rollback", 120)


@pytest.mark.parametrize(("refuse", "readers", "problem"), [
    ({"resource.k8s.io": 404}, {None}, "needs Kubernetes 1.34"),
    ({"resourceslices": 403}, {None}, "cannot list ResourceSlices: 403"),
    ({}, set(), "cannot read ResourceClaims: 403"),
])
def test_what_the_cluster_lacks_is_named_until_it_comes(agents, refuse, readers, problem):
    agent = agents()
    agent.api.refuse, agent.api.claim_readers = refuse, readers
    agent.give("dra-slices.json", wanted=True, devices=gpus(1))
    cluster = eventually(agent.start().read, "the agent knows the cluster")
    assert not cluster["usable"] and problem in cluster["problem"] and not agent.api.slices()
    agent.api.refuse, agent.api.claim_readers = {}, {None}
    eventually(lambda: agent.read()["published"] and agent.read()["usable"], "DRA is usable", 120)


def test_tolerations_reach_the_plugin_with_their_effect(agents):
    agent = agents().start()
    tolerations = [{"operator": "Exists", "effect": "NoExecute"}, {"key": "a", "operator": "Equal", "value": "b"}]
    put_claim(agent.api, "a", allocation={"devices": {"results": [
        {"request": "gpu", "driver": DRIVER, "pool": "n1", "device": "gpu-0", "tolerations": tolerations}]}})
    agent.ask("a")
    assert agent.answer("a")["results"][0]["tolerations"] == [
        {"key": "", "exists": True, "value": "", "effect": "NoExecute"}, {"key": "a", "exists": False, "value": "b"}]


def test_a_pod_gets_one_event_for_an_interval_that_has_no_effect(agents):
    agent = agents().start()
    for name, interval in ("usual", "Default"), ("long", "Long"), ("last", "Short"):
        sharing = {"strategy": "TimeSlicing", "timeSlicingConfig": {"interval": interval}}
        put_claim(agent.api, name, [{"opaque": {"driver": DRIVER, "parameters": {"sharing": sharing}}}],
                  reservedFor=[{"resource": "pods", "name": name, "uid": f"pod-{name}"}])
    for name in "long", "usual", "long", "last":
        agent.ask(name)
        agent.answer(name)
    agent.until_event("last", "TimeSliceIntervalIgnored", "Short", "no effect")
    assert {name: event[:2] for (name, reason), event in agent.events().items() if "Interval" in reason} == {
        "long": (1, "Warning"), "last": (1, "Warning")}


def test_each_claim_gets_its_own_answer(agents):
    agent = agents().start()
    api = agent.api
    config = {"source": "FromClaim", "requests": ["a"],
              "opaque": {"driver": DRIVER, "parameters": {"kind": "GpuConfig"}}}
    put_claim(api, "good", [config, {"source": "FromClass", "opaque": {"driver": "net.example.com", "parameters": {}}}],
              reservedFor=[{"resource": "pods", "name": "p", "uid": "1"}, {"resource": "podgroups", "name": "g"}])
    put_claim(api, "again")
    put_claim(api, "free", allocation=None)
    put_claim(api, "huge", [{"opaque": {"driver": DRIVER, "parameters": {"a": "b" * 10_000}}}] * 32)
    put_claim(api, "deep", [{"opaque": {"driver": DRIVER, "parameters": json.loads("[" * 99 + "]" * 99)}}])
    errors = {"again": "another one has its name", "free": "not allocated", "huge": "larger than 256 KiB",
              "gone": "404", "elsewhere": "no relationship", "../../pods/a": "not a valid name", "deep": "JSON"}
    agent.ask(*errors, "good", uids={"again": "earlier"})
    assert agent.answer("good") == {
        "request": "for good", "uid": "uid-good", "pods": [{"name": "p", "uid": "1"}],
        "results": [{"request": "a/b", "pool": "n1", "device": "gpu-0", "adminAccess": True}],
        "configs": [{"source": "FromClaim", "requests": ["a"], "parameters": {"kind": "GpuConfig"}}]}
    for name, error in errors.items():
        assert error in agent.answer(name)["error"] and not agent.answer(name)["results"]
    absent = {name: agent.answer(name).get("absent") for name in ("again", "free", "elsewhere", "huge")}
    assert absent == {"again": "replaced", "free": "gone", "elsewhere": None, "huge": None}
    assert api.requests.count(f"GET {CLAIMS}/good") == 1

    # `helm upgrade` can change the rights without a restart.
    api.claim_readers = {None}
    agent.ask("again")
    assert eventually(lambda: agent.answer("again")["results"], "the claim is read without impersonation")
    assert len(agent.read("dra-answers.json")["answers"]) == 1

    # The pod is being replaced, and the API server restarts.
    api.stop()
    put_claim(api, "late")
    agent.ask("late")
    eventually(lambda: "default/late" in agent.log(), "the agent has tried")
    agent.process.terminate()
    api.start()
    assert agent.answer("late")["results"]
    assert agent.process.wait(LIMIT_S) == 0


def test_the_node_lists_the_resource_names_of_its_devices_with_the_amount_0(agents):
    agent = agents()
    agent.api.objects[NODE]["status"]["capacity"] = {"nvidia.com/old": "8"}
    devices = gpus(2)
    for device, name in zip(devices, ["old", "a100"], strict=True):
        device["attributes"]["resourceName"] = {"string": f"nvidia.com/{name}"}
    agent.start().publish(devices)
    added = {"nvidia.com/gpu": "0", "nvidia.com/a100": "0"}
    eventually(lambda: agent.api.objects[NODE]["status"]["allocatable"] == added, "the names are listed")
    assert agent.api.objects[NODE]["status"]["capacity"] == added | {"nvidia.com/old": "8"}
