"""When `dra.evict` sets NoExecute. eviction_rule_test.cc has the whole table of the rule."""

from datetime import datetime, timedelta

import pytest

from support.api.agent import share
from support.sim import claims
from support.sim.dra import EVICT_ANY_AGE, Dra
from support.sim.node import eventually, quick


def config(delay, **health):
    return quick(**{"grace": "30s", "evictionDelay": delay, "recovery": {"holdOff": "1h"}} | health)


def until_effects(dra, *effects):
    """The effect on all devices of the first GPU, of the second, and so on."""
    def found():
        return {(int(name.split("-")[1]), taint.rpartition(":")[2])
                for name, taints in dra.taints().items() for taint in taints}

    eventually(lambda: found() == set(enumerate(effects)), f"the effects are {effects}")


def until_condition(plugin, reason):
    return eventually(lambda: plugin.conditions(reason=reason, blocks=True), f"there is {reason}")[0]


def delay_of(condition):
    return datetime.fromisoformat(condition["evictAt"]) - datetime.fromisoformat(condition["since"])


@pytest.mark.parametrize("sharing", ["whole", "time-slicing", "mig", "memory"])
def test_xid_48_with_a_drain_spares_only_a_shared_gpu(node, sharing):
    node.up("dgx-h100", "--gpus", "1")
    if sharing == "mig":
        node.partition(0, "3g.40gb*2")
    more = {"time-slicing": share(2), "memory": {"dra": {"memoryShares": True}}}.get(sharing, {})
    dra = Dra(node)
    plugin = dra.serve(*EVICT_ANY_AGE, "--mig-strategy=single", config=more)
    node.await_events()
    node.sim("set --recovery-action 4")
    node.xid(0, 48)
    until_condition(plugin, "Xid48")
    action = until_condition(plugin, "RecoveryAction")
    if sharing != "whole":
        assert delay_of(action) == timedelta(hours=1)
        plugin.stop()
        plugin = dra.serve(*EVICT_ANY_AGE, "--mig-strategy=single", config=more)
        assert until_condition(plugin, "Xid48")["evictAt"] == action["evictAt"]
        until_effects(dra, "NoSchedule")
        node.write_config(more | {"health": {"evictionDelay": "1s"}})
    until_effects(dra, "NoExecute")


def test_xid_48_evicts_a_shared_gpu_if_no_action_follows_but_a_contained_error_waits(node):
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, gpus=2, config=config("1h") | share(2))
    node.await_events()
    node.sim("set --recovery-action -1")
    address = node.gpus()[1]["pci"].removesuffix(".0")
    node.sim("log", "--message", f"NVRM: Xid (PCI:{address}): 94, pid=7, Contained: SM (0x1). RST: No, D-RST: Yes")
    assert delay_of(until_condition(plugin, "Xid94")) == timedelta(hours=1)
    node.xid("0,1", 48)
    until_effects(dra, "NoExecute", "NoSchedule")


def test_a_suspicion_evicts_after_the_delay_and_only_while_probes_fail(node):
    never_recovers = {"recovery": {"holdOff": "1h", "probeInterval": "1h"}}
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, config=config("1h", **never_recovers))
    node.await_events()
    node.sim("set --gpu 0 --remap-failure 1")
    node.sim("set --gpu 1 --temperature 200")
    node.sim("set --gpu 2 --recovery-action 3")
    node.xid(3, 61)
    until_effects(dra, *["NoSchedule"] * 4)
    assert delay_of(until_condition(plugin, "RowRemapFailed")) == timedelta(hours=1)
    node.write_config(config("0s", **never_recovers))
    until_effects(dra, "NoExecute", *["NoSchedule"] * 3)
    node.sim("set --gpu 0 --remap-failure 0")
    until_effects(dra, *["NoSchedule"] * 4)
    assert "evictAt" not in until_condition(plugin, "RowRemapFailed")


def test_a_stall_that_is_over_does_not_evict_even_after_a_restart(node):
    settings = config("1s", recovery={"holdOff": "200ms", "probeInterval": "1h"})
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, gpus=2, config=settings)
    node.await_events()
    node.sim("set --timeout-ms 1500")
    node.sim("gpu --gpu 0 --state times-out")
    until_condition(plugin, "GpuHangs")
    until_effects(dra, "NoExecute")
    node.sim("clear")
    until_effects(dra, "NoSchedule")
    plugin.stop()
    plugin = dra.serve(*EVICT_ANY_AGE, config=config("0s"))
    assert "evictAt" not in until_condition(plugin, "GpuHangs")
    until_effects(dra, "NoSchedule")


def test_a_busy_gpu_that_falls_off_the_bus_evicts_from_all_gpus(node):
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, gpus=3, config=config("1h"))
    node.await_events()
    node.xid(0, 79)
    node.sim("gpu --gpu 0 --state lost")
    until_effects(dra, "NoExecute")
    node.sim("set --recovery-action 2")  # what the driver does if CUDA was using the GPU
    until_effects(dra, *["NoExecute"] * 3)
    assert [gpu["state"] for gpu in plugin.status()["gpus"]] == ["needs a reboot"] * 3


@pytest.mark.parametrize("rebooted", [False, True])
def test_without_the_boot_id_stored_faults_block_but_do_not_evict(node, rebooted):
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, config=config("1h"))
    node.await_events()
    node.sim("set --recovery-action -1")
    dra.prepare("train", "gpu-2")
    node.ndp("health", "fence", "0", "--reason=test")
    node.xid(2, 119)
    until_condition(plugin, "Xid119")
    plugin.stop()
    file = node.root / "proc/sys/kernel/random/boot_id"
    boot_id = file.read_text()
    file.chmod(0o644)
    file.write_text("")

    plugin = dra.serve(*EVICT_ANY_AGE, config=config("1h"))
    eventually(lambda: plugin.conditions(reason="Xid48") or node.xid(1, 48), "a new fault is seen", pause=0.2)
    until_effects(dra, "NoSchedule", "NoExecute", "NoSchedule")
    assert "pods" not in until_condition(plugin, "Xid119")

    (node.dir / "boot_id").write_text("another-boot\n" if rebooted else boot_id)
    (node.dir / "boot_id").rename(file)
    effects = ["NoSchedule", "NoExecute", *([] if rebooted else ["NoExecute"])]
    until_effects(dra, *effects)
    assert rebooted or until_condition(plugin, "Xid119")["pods"]
    assert not plugin.conditions(reason="StateNotSaved") + plugin.conditions(reason="RepeatedFaults")
    plugin.stop()
    plugin = dra.serve(*EVICT_ANY_AGE, config=config("1h"))
    assert plugin.conditions(reason="Xid48") and bool(plugin.conditions(reason="Xid119")) != rebooted
