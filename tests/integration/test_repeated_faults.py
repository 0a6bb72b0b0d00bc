"""ndp remembers the hardware faults of each GPU over resets and reboots."""

import json

import pytest

from support.manual import check_sample
from support.sim import claims
from support.sim.mig_layouts import config, profiles
from support.sim.node import eventually, quick
from support.sim.smi import Smi

BLOCK = {"degraded": {"repeatedFaults": "block"}}


def fail(node, gpu, *plugins, xid=48):
    def heard():
        return all(each.conditions(reason=f"Xid{xid}", gpu=node.uuid(gpu)) for each in plugins)

    eventually(lambda: heard() or node.xid(gpu, xid), "the fault is seen", pause=0.2)


def past(plugin, gpu):
    return plugin.status()["gpus"][gpu].get("pastFaults", [])


def start(node, *args, **health):
    plugin = node.start_plugin(*args, config=quick(grace="30s", **health))
    node.wait_for(endpoints=1)
    return plugin


def shut_down(node, plugin):
    plugin.stop()
    node.wait_for(endpoints=0)
    node.sim("boot")


def fail_and_reboot(node, *gpus):
    for gpu in gpus:
        plugin = start(node)
        fail(node, gpu, plugin)
        shut_down(node, plugin)


@pytest.fixture
def small(node):
    node.up("dgx-h100", "--gpus", "3")
    node.start_kubelet()


def test_a_second_fault_warns_until_it_is_forgotten(node, small):
    node.sim("set --recovery-action -1")
    fail_and_reboot(node, 0)
    plugin = start(node)
    assert len(past(plugin, 0)) == 1 and not plugin.conditions(reason="RepeatedFaults")
    fail(node, 0, plugin, xid=64)
    shut_down(node, plugin)

    plugin = start(node)
    node.wait_for(allocatable=3)
    assert plugin.conditions("2 hardware faults", reason="RepeatedFaults", gpu=node.uuid(0), blocks=False)
    assert node.uuid(0) not in node.allocate(2)["devices"]
    text = node.ndp("status", "0")
    check_sample("docs/repair.md", "ndp status 0", text)
    newest, oldest = (line for line in text.splitlines() if line.startswith("fault "))
    assert "Xid64" in newest and "Xid48" in oldest and past(plugin, 0)[0]["time"] in newest
    assert "is degraded" in text and "inspected" in text and "\n    ndp health forget 0\n" in text

    assert node.uuid(0) in node.ndp("health", "forget", "0")
    assert "nothing has changed" in node.ndp("health", "forget", "all")
    assert "no GPU '9'" in node.ndp("health", "forget", "9", ok=False)
    shut_down(node, plugin)
    plugin = start(node)
    assert not past(plugin, 0) and not plugin.conditions(reason="RepeatedFaults")


def test_one_incident_counts_once(node, small):
    first = start(node)
    second = node.start_plugin(config=quick(grace="30s"))
    node.wait_for(endpoints=2)
    for xid in 48, 95:
        fail(node, 0, first, second, xid=xid)
    node.sim("set --gpu 0 --recovery-action 1")
    node.ndp("health", "clear", "0")
    for plugin in first, second:
        plugin.until_unhealthy(node.uuid(0), "RecoveryAction")
    first.kill()
    second.stop()
    node.wait_for(endpoints=0)
    plugin = start(node)
    fail(node, 0, plugin, xid=64)
    assert [each["reasons"] for each in past(plugin, 0)] == [["RecoveryAction", "Xid48", "Xid64", "Xid95"]]


def test_a_fault_of_all_gpus_is_not_remembered(node, small):
    plugin = start(node)
    node.sim("set --recovery-action 2")
    node.wait_for(allocatable=0)
    shut_down(node, plugin)
    plugin = start(node)
    assert [past(plugin, gpu) for gpu in range(3)] == [[], [], []]


def test_faults_expire_and_a_damaged_file_is_replaced(node, small):
    stored = node.kubelet_dir / ".ndp-faults"
    stored.write_text('{"version": 1, "gpus": {"GPU-')
    fail_and_reboot(node, 0, 0)
    content = json.loads(stored.read_text())
    content["gpus"][node.uuid(0)][0]["began"] -= 30 * 24 * 3600 * 10**9
    stored.write_text(json.dumps(content))
    plugin = start(node)
    assert len(past(plugin, 0)) == 1 and not plugin.conditions(reason="RepeatedFaults")


@pytest.mark.long
def test_a_block_costs_one_gpu_and_stops_no_reset(node, small):
    fail_and_reboot(node, 0, 1, 1, 0)
    Smi(node)
    plugin = start(node, **BLOCK, recovery={"autoReset": True, "holdOff": "1s"})
    eventually(lambda: node.unhealthy() == {node.uuid(1)}, "only the first repeat blocks")
    node.ndp("health", "clear", "all")
    node.wait_for(allocatable=3)
    assert len(plugin.conditions(reason="RepeatedFaults", blocks=False)) == 2 and len(past(plugin, 1)) == 2

    fail(node, 1, plugin)
    eventually(lambda: [each["reason"] for each in plugin.conditions(gpu=node.uuid(1))] == ["RepeatedFaults"],
               "the GPU is reset", pause=0.1)
    assert node.unhealthy() == {node.uuid(1)} and len(past(plugin, 1)) == 3
    fail(node, 1, plugin)
    assert len(past(plugin, 1)) == 4


@pytest.mark.long
def test_a_blocked_gpu_gets_its_mig_layout(node, small):
    fail_and_reboot(node, 0, 0)
    plugin = node.start_plugin(config=config("all-3g.40gb") | quick(grace="30s", **BLOCK))
    eventually(lambda: profiles(node) == [["3g.40gb"] * 2] * 3, "all GPUs are divided", pause=0.2)
    node.wait_for("nvidia.com/mig-3g.40gb", capacity=6, allocatable=4)
    assert plugin.conditions(reason="RepeatedFaults", blocks=True)


def test_the_only_gpu_is_never_blocked(node):
    node.up("dgx-h100", "--gpus", "1")
    node.start_kubelet()
    fail_and_reboot(node, 0, 0)
    plugin = start(node, **BLOCK)
    (warning,) = eventually(lambda: plugin.conditions(reason="RepeatedFaults"), "the faults are remembered")
    assert not warning["blocks"]
    node.wait_for(allocatable=1)


def test_a_block_evicts_no_claim(node):
    dra, plugin = claims.serve(node, "--dra-evict=true", "--dra-evict-min-age=0s",
                               config=quick(grace="30s", **BLOCK))
    for _ in range(2):
        fail(node, 1, plugin)
        node.sim("set --gpu 1 --recovery-action 1")
        eventually(lambda: plugin.conditions(reason="RecoveryAction"), "the driver asks for a reset")
        node.sim("set --gpu 1 --recovery-action 0")
        eventually(lambda: not plugin.conditions(reason="Xid48"), "the GPU recovers", pause=0.1)
    eventually(lambda: dra.taints() == {"gpu-1": ["unhealthy=RepeatedFaults:NoSchedule"]}, "it stays out")


def test_a_gpu_on_which_a_program_died_comes_last(node):
    plugin = node.serve()
    node.await_events()
    node.xid(0, 31)
    eventually(lambda: "would get GPU 0" not in node.ndp("topology", "--request", "1"), "it is avoided")
    given = [node.allocate(1, pod=f"pod-{n}")["devices"][0] for n in range(8)]
    assert given[-1] == node.uuid(0) and not plugin.conditions(gpu=node.uuid(0))
    assert not (node.kubelet_dir / ".ndp-faults").exists()


def test_it_comes_last_in_the_slice_too(node):
    dra, _ = claims.serve(node)
    node.await_events()
    node.xid(0, 31)
    eventually(lambda: list(dra.devices())[-1] == "gpu-0", "it is the last device")
    assert not dra.taints()
