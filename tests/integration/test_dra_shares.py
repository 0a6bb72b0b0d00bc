"""Shares of a GPU through DRA: by memory, and by time-slicing. tests/cluster has the scheduler and NVIDIA's hook."""

import pytest

from support.sim.both_apis import HELD, healthy, prepare_as_nvidia
from support.sim.claims import prepared
from support.sim.dra import EVICT_ANY_AGE, Dra
from support.sim.memory_limits import REASON
from support.sim.mig_layouts import on, own, until_condition
from support.sim.node import GPU, eventually
from support.sim.node_kinds import put
from support.sim.shares import limits, memory, prepare, shares, up

ON = {"dra": {"memoryShares": True}}


def sliced(**entry):
    return {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2} | entry]}}}


def test_a_container_gets_the_sum_of_its_shares_of_each_gpu(node):
    dra = up(node, 3)
    plugin = dra.serve(config=ON)
    first, second = node.uuid(0), node.uuid(1)
    device = dra.devices()["gpu-0"]
    assert device["allowMultipleAllocations"] and device["attributes"]["memoryEnforced"] == {"bool": True}
    assert plugin.status()["gpus"][0]["memoryShares"] == "enforced" and not plugin.conditions(reason=REASON)

    a = prepare(dra, "a", ("gpu-0", "10Gi"), ("gpu-1", "12345Mi"), ("gpu-0", "20Gi"))
    assert a == ["a-gpu-0", "a-gpu-1", "a-gpu-0.1"]
    b = prepare(dra, "b", ("gpu-0", "1Gi"))
    assert limits(dra, a[0]) == limits(dra, a[0], a[0]) == {first: 10240} and limits(dra, a[2]) == {first: 20480}
    assert limits(dra, *a) == {first: 30720, second: 12345}
    assert limits(dra, a[0], *b) == {first: 11264}
    assert limits(dra, *prepare(dra, "whole", ("gpu-2", device["capacity"]["memory"]["value"]))) == {}
    eventually(lambda: memory(plugin) == {"a": 30720, "b": 1024}, "the status has the amounts")

    call = dra.call("Prepare", "bad", "good")
    dra.answer(bad=shares(("gpu-0", "-1Gi")), good=shares(("gpu-0", "1Mi")))
    outcomes = call.outcomes()
    assert '"-1Gi"; expected e.g. 10Gi' in outcomes["bad"] and outcomes["good"][0][2] == "gpu-0"
    dra.unprepare("good")

    # The CDI files have the amounts too.
    plugin.stop()
    for file in *node.kubelet_dir.glob(".ndp-claims*"), dra.agent / "dra-slices.json":
        file.unlink()
    plugin = dra.serve(config=ON)
    eventually(lambda: memory(plugin) == {"a": 30720, "b": 1024}, "the amounts are back")
    assert limits(dra, *a) == {first: 30720, second: 12345}
    eventually(lambda: not dra.taints(), "the GPUs take more shares")
    waiting = dra.call("Prepare", "big", "small")
    dra.answer(big=shares(("gpu-0", "60Gi")), small=shares(("gpu-0", "2Gi")))
    eventually(dra.cdi_file("small").exists, "the one that fits is prepared")
    assert not dra.cdi_file("big").exists()
    dra.unprepare("a")
    assert waiting.outcomes()["big"][0][2] == "gpu-0"


def test_the_setting_changes_under_holders(node):
    dra = up(node)
    plugin = dra.serve(config={})
    assert dra.prepare("whole", "gpu-1") == prepared("whole", "gpu-1")
    eventually(lambda: memory(plugin, 1), "the claim is a holder")
    assert "memoryShares" not in plugin.status()["gpus"][0]
    node.write_config(ON)
    eventually(lambda: "allowMultipleAllocations" in dra.devices()["gpu-0"], "the GPUs are shared")
    entries = prepare(dra, "a", ("gpu-0", "10Gi"))
    assert not dra.taints() and not plugin.conditions(reason="NoMemoryShares")

    node.write_config({})
    eventually(lambda: dra.taints() == {"gpu-0": HELD}, "the shared GPU waits")
    assert "allowMultipleAllocations" not in dra.devices()["gpu-0"]
    dra.cdi_file("a").unlink()
    eventually(dra.cdi_file("a").exists, "the file is written again")
    assert limits(dra, *entries) == {node.uuid(0): 10240}
    dra.unprepare("a")
    eventually(lambda: not dra.taints(), "it is free")


def test_shares_of_nvidias_driver_hold_their_gpu_until_their_amounts_are_known(node):
    dra = up(node)
    for uid in "ab":
        prepare_as_nvidia(dra, uid, "gpu-0")
    plugin = dra.serve(config=ON)
    eventually(lambda: dra.taints() == {"gpu-0": HELD}, "only their GPU waits")
    until_condition(plugin, "HeldByPod")
    eventually(lambda: node.ndp("status").count("unclaimed") == 1, "only the other GPU has room", pause=0.1)
    for uid in "ab":
        assert prepare(dra, uid, ("gpu-0", "10Gi")) == [f"{uid}-gpu-0"]
    assert limits(dra, "a-gpu-0") == limits(dra, "b-gpu-0") == {node.uuid(0): 10240}
    eventually(lambda: not dra.taints(), "it takes more shares")


def test_conditions_name_what_the_node_or_the_cluster_lacks(node):
    node.up("dgx-h100", "--gpus", "2")
    dra = Dra(node)
    plugin = dra.serve(config=ON)
    assert not until_condition(plugin, REASON, "has no memory limits", "does not see /usr/bin/nvidia-ctk")["blocks"]
    assert dra.devices()["gpu-0"]["attributes"]["memoryEnforced"] == {"bool": False}
    assert plugin.status()["gpus"][0]["memoryShares"] == "counted"
    assert limits(dra, *prepare(dra, "a", ("gpu-0", "10Gi"))) == {}

    dra.prepare("b", "gpu-1")
    until_condition(plugin, "NoMemoryShares", "the scheduler")
    dra.unprepare("b")
    eventually(lambda: not plugin.conditions(reason="NoMemoryShares"), "it ends with the claim")

    dra.say(dropsShares=True)
    until_condition(plugin, "NoMemoryShares", "the API server drops")
    eventually(lambda: dra.taints() == {"gpu-0": HELD}, "no claim gets the GPU beside the share")
    assert not any("memoryEnforced" in each["attributes"] for each in dra.devices().values())


@pytest.mark.long
def enforced(dra):
    return {name: device["attributes"]["memoryEnforced"]["bool"] for name, device in dra.devices().items()}


def test_a_gpu_without_persistence_mode_gets_limits_but_does_not_promise_them(node):
    dra = up(node)
    node.sim("set --gpu 1 --persistence 0")
    plugin = dra.serve(config=ON | {"rescanInterval": "200ms"})
    assert until_condition(plugin, REASON, "persistence mode")["gpu"] == node.uuid(1)
    assert enforced(dra) == {"gpu-0": True, "gpu-1": False}
    assert list(limits(dra, *prepare(dra, "a", ("gpu-1", "10Gi")))) == [node.uuid(1)]
    node.sim("set --gpu 1 --persistence 1")
    eventually(lambda: enforced(dra)["gpu-1"] and not plugin.conditions(reason=REASON), "it is enforced")
    eventually(lambda: "MiB for the driver, so all claims together" in node.ndp("status", "0"), "the reserve is shown")


@pytest.mark.parametrize(("files", "lack"), [
    ({"sys/fs/cgroup/cgroup.controllers": "cpuset cpu io memory pids"}, "dmem and misc"),
    ({"run/crio/crio.sock": "", "run/crio/version": '"1.33.4"'}, "crun"),
    ({}, "GB10 has no memory of its own"),
])
def test_a_driver_that_cannot_set_the_limit_gets_no_hook(node, files, lack):
    profile = node.dir / "gb10.yaml"
    profile.write_text("driver: 580.95.05\ncuda: '13.0'\n"
                       "gpus: [{name: NVIDIA GB10, memoryMiB: 0, computeCapability: '12.1', pci: ['01:00']}]\n")
    dra = up(node, 1, "dgx-h100" if files else str(profile))
    put(node.root, files | {"run/cdi/.keep": ""})
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    plugin = dra.serve(config=ON)
    assert not until_condition(plugin, REASON, lack)["blocks"]
    assert enforced(dra) == {"gpu-0": False} and limits(dra, *prepare(dra, "a", ("gpu-0", "10Gi"))) == {}


def test_a_mig_layout_and_a_reset_wait_for_the_last_share(node):
    dra = up(node, 1)
    plugin = dra.serve(config=ON)
    for uid in "ab":
        prepare(dra, uid, ("gpu-0", "10Gi"))
    node.write_config(ON | own(node, on("7g.80gb: 1")))
    eventually(lambda: until_condition(plugin, "MigChangePending")["pods"] == ["uid-a", "uid-b"], "it waits")
    dra.unprepare("a")
    eventually(lambda: until_condition(plugin, "MigChangePending")["pods"] == ["uid-b"], "it still waits")
    node.ndp("reset", "0", "--no-wait")
    until_condition(plugin, "ResetWaits", "pod uid-b")


def test_replicas_have_the_limit_and_the_health_of_their_gpu(node):
    dra = up(node)
    plugin = dra.serve(config=sliced(memoryLimit="5Gi"))
    assert list(dra.devices()) == ["gpu-0-share-0", "gpu-1-share-0", "gpu-0-share-1", "gpu-1-share-1"]
    assert [each["attributes"]["replica"]["int"] for each in dra.devices().values()] == [0, 0, 1, 1]
    eventually(lambda: not plugin.conditions(reason=REASON), "DRA needs no strategy with CDI")
    names = ["gpu-0-share-0", "gpu-1-share-0", "gpu-0-share-1"]
    assert dra.prepare("a", *names) == prepared("a", *names)
    entries = [f"a-{name}" for name in names]
    assert limits(dra, *entries) == {node.uuid(0): 10240, node.uuid(1): 5120}
    eventually(lambda: [plugin.status()["resources"][0][key] for key in ("capacity", "inUse")] == [4, 3], "they count")
    node.write_config(sliced(memoryLimit="1Gi"))
    eventually(lambda: limits(dra, entries[0]) == {node.uuid(0): 1024}, "the new limit counts")

    stream = dra.watch()
    node.await_events()
    node.xid(1, 79)
    broken = {"gpu-1-share-0", "gpu-1-share-1"}
    eventually(lambda: set(dra.taints()) == broken, "all replicas of the GPU are tainted")
    while {name for name, (health, _) in stream.health().items() if health == "Unhealthy"} != broken:
        pass


@pytest.mark.long
def test_a_time_sliced_gpu_changes_its_api_when_its_pods_have_ended(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    dra = Dra(node)
    dra.start(config=sliced())
    node.wait_for(allocatable=4)
    node.allocate(1, pod="old")
    dra.say(api="dra")
    dra.register()
    eventually(lambda: dra.taints() == {"gpu-0-share-0": HELD, "gpu-0-share-1": HELD}, "one GPU waits", pause=0.1)
    assert "through the device plugin" in dra.refusal("a", "gpu-0-share-1")
    assert dra.prepare("a", "gpu-1-share-0") == prepared("a", "gpu-1-share-0")

    dra.say(api="device-plugin")
    eventually(lambda: healthy(node) == {f"{node.uuid(0)}::{n}" for n in (0, 1)}, "the other one waits", pause=0.1)
    dra.unprepare("a")
    node.wait_for(allocatable=4)


def test_a_claim_for_all_memory_is_evicted_like_that_of_a_whole_gpu(node):
    dra = up(node, 2)
    plugin = dra.serve(*EVICT_ANY_AGE, config=ON)
    prepare(dra, "part", ("gpu-0", "1Gi"))
    prepare(dra, "whole", ("gpu-1", dra.devices()["gpu-1"]["capacity"]["memory"]["value"]))
    node.await_events()
    node.sim("set --recovery-action 4")
    node.xid("0,1", 48)
    eventually(lambda: len(plugin.conditions(reason="RecoveryAction")) == 2, "both GPUs drain")
    eventually(lambda: dra.taints() == {"gpu-0": ["xid=48:NoSchedule"], "gpu-1": ["xid=48:NoExecute"]}, "one evicts")
