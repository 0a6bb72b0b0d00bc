"""A claim keeps its device, its limit and its eviction rule when the configuration changes."""

import json

import pytest

from support.sim.both_apis import HELD
from support.sim.dra import EVICT_ANY_AGE
from support.sim.node import GPU, eventually
from support.sim.shares import limits, prepare, up


def sliced(replicas, name=GPU, **more):
    return {"sharing": {"timeSlicing": {"resources": [{"name": name, "replicas": replicas, **more}]}}}


def until_taints(dra, taints):
    eventually(lambda: dra.taints() == taints, f"the taints are {taints}")


def assert_keeps(device, before):
    """Any tainted device also gets placeholders for the attributes that it lacks."""
    attributes = {key: device["attributes"].get(key) for key in before["attributes"]}
    assert device | {"attributes": attributes} == before | {"taints": device["taints"]}


@pytest.mark.parametrize(("before", "name", "after", "also_held"), [
    ({}, "gpu-0", sliced(2), ["gpu-0-share-0", "gpu-0-share-1"]),
    ({"dra": {"memoryShares": True}}, "gpu-0", sliced(2), ["gpu-0-share-0", "gpu-0-share-1"]),
    (sliced(4, memoryLimit="5Gi"), "gpu-0-share-1", {}, ["gpu-0"]),
    (sliced(4), "gpu-0-share-2", sliced(2), []),
], ids=["whole", "memory", "replica", "fewer replicas"])
def test_a_held_device_stays_in_the_slice_and_a_fault_evicts_its_claim(node, before, name, after, also_held):
    dra = up(node)
    dra.serve(*EVICT_ANY_AGE, config=before)
    assert isinstance(prepare(dra, "a", (name, "1Gi")) if "dra" in before else dra.prepare("a", name), list)
    listed = dra.devices()[name]
    node.write_config(after)
    until_taints(dra, dict.fromkeys([name, *also_held], HELD))
    assert_keeps(dra.devices()[name], listed)
    if also_held:  # `kubectl ndp` would count any other taint as a fault
        assert dra.plugin.status()["resources"][0]["unhealthy"] == {"HeldByPod": 1 + len(also_held)}

    dra.plugin.stop()
    (dra.agent / "dra-slices.json").unlink()
    dra.serve(*EVICT_ANY_AGE, config=after)
    until_taints(dra, dict.fromkeys([name, *also_held], HELD))
    assert_keeps(dra.devices()[name], listed)
    # An XID is lost until the new instance listens.
    eventually(lambda: node.xid(0, 119) or "xid=119:NoExecute" in dra.taints()[name], "it evicts", pause=0.1)
    dra.unprepare("a")
    eventually(lambda: name not in dra.devices(), "the name has left the slice")


@pytest.mark.parametrize("recorded", [True, False], ids=["restart", "claim of an earlier release"])
def test_a_held_device_keeps_its_resource(node, recorded):
    before = sliced(4, memoryLimit="5Gi")
    before["sharing"]["timeSlicing"]["renameByDefault"] = True
    name = "gpu-0-share-1"
    dra = up(node)
    dra.serve(config=before)
    assert isinstance(dra.prepare("a", name), list)
    listed = dra.devices()[name]
    assert listed["attributes"]["resourceName"] == {"string": f"{GPU}.shared"}
    dra.plugin.stop()
    (dra.agent / "dra-slices.json").unlink()
    if recorded:
        dra.serve(config={})
    else:
        file = node.kubelet_dir / ".ndp-claims"
        state = json.loads(file.read_text())
        del state["claims"][0]["devices"][0]["advertised"]
        file.write_text(json.dumps(state))
        dra.serve(config=before)
        node.write_config({})
    until_taints(dra, {name: HELD, "gpu-0": HELD})
    assert_keeps(dra.devices()[name], listed)


@pytest.mark.parametrize(("before", "name", "after", "replicas"), [
    (sliced(600), "gpu-0-share-500", {}, 512),
    (sliced(600) | {"devices": {"exclude": [1]}}, "gpu-0-share-550", sliced(600), 600)], ids=["was", "becomes"])
def test_a_held_device_keeps_its_replicas_on_a_node_with_too_many_devices(node, before, name, after, replicas):
    dra = up(node, 2)
    dra.serve(config=before)
    assert isinstance(dra.prepare("a", name), list)
    assert dra.devices()[name]["attributes"]["replicas"] == {"int": replicas}
    node.write_config(after)
    eventually(lambda: name in dra.taints(), "the name is no longer configured", pause=0.2)
    assert dra.devices()[name]["attributes"]["replicas"] == {"int": replicas}


@pytest.mark.parametrize(("after", "capacity"), [(sliced(2), 4), (sliced(3) | {"devices": {"exclude": [0]}}, 3)],
                         ids=["fewer replicas", "excluded"])
def test_a_device_that_is_no_longer_configured_raises_no_alert(node, after, capacity):
    dra = up(node)
    plugin = dra.serve(config=sliced(4))
    assert isinstance(dra.prepare("a", "gpu-0-share-2"), list)
    node.write_config(after)
    eventually(lambda: [each["healthy"] for each in plugin.status()["resources"]] == [capacity], "the change applies")
    assert "\nndp_devices_unhealthy{" not in plugin.get("/metrics")[1]
    assert plugin.status()["resources"][0]["capacity"] == capacity


def test_the_minimum_age_also_exempts_a_device_that_is_no_longer_configured(node):
    def until_evicting(*names):
        eventually(lambda: {name for name, taints in dra.taints().items() if "NoExecute" in str(taints)} == set(names),
                   f"only {names} have NoExecute")

    min_age = {"dra": {"evictMinAge": "10m"}}
    shares = ["gpu-0-share-0", "gpu-0-share-1"]
    dra = up(node)
    dra.serve("--dra-evict", config=min_age)
    assert isinstance(dra.prepare("a", "gpu-0"), list)
    node.await_events()
    node.write_config(sliced(2) | min_age)
    until_taints(dra, dict.fromkeys(["gpu-0", *shares], HELD))
    node.xid(0, 119)
    until_evicting(*shares)
    assert "xid=119:NoSchedule" in dra.taints()["gpu-0"]
    node.write_config(sliced(2) | {"dra": {"evictMinAge": "0s"}})
    until_evicting("gpu-0", *shares)


def test_a_monitor_may_get_a_held_device_but_does_not_keep_it_in_the_slice(node):
    dra = up(node)
    node.partition(0, "7g.80gb")
    dra.serve("--dra-admin-access", config=sliced(2, "nvidia.com/mig-7g.80gb"))
    name, listed = next(each for each in dra.devices().items() if "-mig-" in each[0])
    assert isinstance(dra.prepare("a", name), list)
    node.write_config({"flags": {"migStrategy": "mixed"}})
    until_taints(dra, {name: HELD, name.removesuffix("-share-0"): HELD})
    assert_keeps(dra.devices()[name], listed)
    assert isinstance(dra.prepare("monitor", *dra.devices(), adminAccess=True), list)
    dra.unprepare("a")
    until_taints(dra, {})


def test_a_replica_keeps_its_memory_limit_after_time_slicing_is_disabled(node):
    dra = up(node)
    dra.serve(config=sliced(2, memoryLimit="5Gi"))
    assert isinstance(dra.prepare("a", "gpu-0-share-0"), list)
    dra.plugin.stop()
    dra.serve(config={})
    eventually(lambda: "gpu-0" in dra.devices(), "the GPU is advertised as a whole")
    assert limits(dra, "a-gpu-0-share-0") == {node.uuid(0): 5120}


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
@pytest.mark.parametrize("has_share", [True, False])
def test_only_a_pod_that_was_given_a_share_gets_time_to_finish(node, api, has_share):
    before, after = (sliced(2), {}) if has_share else ({}, sliced(2))
    dra = up(node, 1)
    if api == "dra":
        plugin = dra.serve(config=before)
        assert isinstance(dra.prepare("a", min(dra.devices())), list)
    else:
        node.start_kubelet()
        plugin = node.start_plugin(config=before)
        node.wait_for(allocatable=1 + has_share)
        node.allocate(1, pod="a")
    node.await_events()
    node.write_config(after)
    eventually(lambda: plugin.conditions(reason="HeldByPod"), "the change waits for the pod")
    node.sim("set --recovery-action 4")
    node.xid(0, 48)
    eventually(lambda: plugin.conditions(reason="RecoveryAction") and plugin.conditions(reason="Xid48"), "it drains")
    assert ("evictAt" in plugin.conditions(reason="Xid48")[0]) == has_share
