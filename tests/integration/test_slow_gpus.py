"""GPUs that are slow because of their power limit, their clock or their PCIe link."""

import json
import re

import pytest

from support.sim import claims
from support.sim.dra import EVICT_ANY_AGE
from support.sim.last_release import last_release, with_last_release
from support.sim.node import eventually, quick
from support.sim.pci import put_on_bus
from support.sim.rebuilt import findings, settle
from support.sim.selftest import selftest

# The key in health.degraded, and the options of `ndp-sim set` that cause the fault and that undo it.
FAULTS = {
    "PowerLimitLow": ("powerLimit", "--bmc-power-limit 200", "--bmc-power-limit -1"),
    "ClockLow": ("clock", "--sm-clock 345", "--sm-clock 1980"),
    "PcieLinkSlow": ("pcieSpeed", "--pcie-generation 1", "--pcie-generation 0"),
}
LIMIT = "nvmlDeviceGetEnforcedPowerLimit"


def config(**degraded):
    return quick(watchdog="60s", grace="30s", degraded=degraded)


def all_set_to(reaction):
    return config(**{key: reaction for key, _, _ in FAULTS.values()})


def until_found(plugin, wanted):
    eventually(lambda: findings(plugin) == wanted, f"the conditions are {wanted}", pause=0.1)


def until_polled(plugin):
    eventually(lambda: {gpu["use"]["pcieGeneration"] for gpu in plugin.status()["gpus"]} == {5}, "the links are read")


def slow_down_three(node):
    node.sim("set --load 100")
    for gpu, (_, fault, _) in enumerate(FAULTS.values()):
        node.sim(f"set --gpu {gpu} {fault}")
    return set(enumerate(FAULTS))


def test_slow_gpus_have_warnings_come_last_and_can_block(node):
    plugin = node.serve("dgx-h200", config=config())
    wanted = slow_down_three(node)
    settle(node, plugin, wanted, 8)
    assert [each["message"] for each in sorted(plugin.conditions(), key=lambda each: each["index"])] == [
        "its power limit is 200 W, but another GPU of this model has 700 W",
        "under full load, its clock stays below 594 of 1980 MHz",
        "under full load, the PCIe link has generation 1 instead of 5"]
    assert plugin.metric("ndp_gpu_degraded") == 3 and not node.unhealthy()
    assert set(node.allocate(5, pod="first")["devices"]) == {node.uuid(gpu) for gpu in range(3, 8)}

    node.write_config(all_set_to("block"))
    eventually(lambda: node.unhealthy() == {node.uuid(gpu) for gpu in range(3)}, "they are blocked")
    node.write_config(all_set_to("ignore"))
    until_found(plugin, set())
    node.write_config(config())
    until_found(plugin, wanted)
    for _, _, undo in FAULTS.values():
        node.sim(f"set {undo}")
    until_found(plugin, set())


@pytest.mark.parametrize("reason", FAULTS)
def test_an_only_gpu_keeps_its_warning_while_idle_and_over_a_restart(node, reason):
    _, fault, undo = FAULTS[reason]
    plugin = node.serve("h200", 1, config=config())
    until_polled(plugin)
    node.sim(f"set --load 100 {fault}")
    until_found(plugin, {(0, reason)})
    node.sim("set --load 0")
    plugin.stop()
    plugin = node.start_plugin(config=config())
    settle(node, plugin, {(0, reason)}, 2)
    node.wait_for(allocatable=1)
    node.sim(f"set {undo}")
    if reason == "ClockLow":
        node.ndp("health", "clear", "0")
    until_found(plugin, set())


def test_claims_keep_running_on_slow_gpus(node):
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, profile="dgx-h200", config=config())
    assert isinstance(dra.prepare("runs", "gpu-0", "gpu-1", "gpu-2"), list)
    settle(node, plugin, slow_down_three(node), 4)
    assert not any(dra.taints().values())
    node.write_config(all_set_to("block"))
    wanted = {f"gpu-{gpu}": [f"unhealthy={reason}:NoSchedule"] for gpu, reason in enumerate(FAULTS)}
    eventually(lambda: dra.taints() == wanted, "only new claims are kept off")


def test_in_mig_mode_only_the_power_limit_is_judged(node):
    node.up("dgx-h200", "--gpus", "4")
    for gpu in range(3):
        node.partition(gpu, "3g.71gb*2")
    slow_down_three(node)
    node.start_kubelet()
    settle(node, node.start_plugin("--mig-strategy=mixed", config=config()), {(0, "PowerLimitLow")}, 4)
    node.wait_for("nvidia.com/mig-3g.71gb", allocatable=6)


def test_idle_gpus_and_a_new_limit_for_all_of_them_raise_no_alarm(node):
    plugin = node.serve("dgx-h200", config=config())
    until_polled(plugin)
    node.sim("set --pcie-generation 1")
    # Each GPU now reads its limit in another one of ten polls.
    for gpu in range(0, 8, 2):
        node.until_called("nvmlDeviceGetTemperature", 8)
        node.ndp("health", "clear", str(gpu))
    for watts in 300, 700:
        node.sim(f"set --power-limit {watts}")
        eventually(lambda watts=watts: plugin.metric("ndp_gpu_power_limit_watts") == 8 * watts, "all limits are read")
    settle(node, plugin, set(), 8)
    assert not re.search("|".join(FAULTS), plugin.log())


def test_the_limit_of_a_lost_gpu_is_not_compared(node):
    plugin = node.serve("dgx-h200", config=config())
    until_polled(plugin)
    node.sim("gpu --gpu 7 --state lost")
    plugin.until_unhealthy(node.uuid(7))
    node.sim("set --power-limit 300")
    eventually(lambda: plugin.metric("ndp_gpu_power_limit_watts") == 7 * 300, "all limits are read")
    node.until_called("nvmlDeviceGetTemperature", 5 * 7)
    assert not plugin.conditions(reason="PowerLimitLow")


@pytest.mark.parametrize(("watts", "reaction"), [(700, "warn"), (200, "ignore")])
def test_an_idle_gpu_is_asked_for_its_limit_in_every_tenth_poll(node, watts, reaction):
    node.up("dgx-h200", "--gpus", "1")
    node.sim(f"set --power-limit {watts}")
    plugin = node.start_plugin(config=quick(polling={"interval": "20ms"}, degraded={"powerLimit": reaction}))
    node.until_called("nvmlDeviceGetTemperature", 40)
    plugin.stop()
    calls = node.calls()
    assert 0 < calls[LIMIT] <= calls["nvmlDeviceGetTemperature"] / 10 + 1
    assert calls["nvmlDeviceGetMaxClockInfo"] == calls["nvmlDeviceGetPowerManagementLimitConstraints"] == 1
    assert "nvmlDeviceGetClockInfo" not in calls


def test_the_status_and_the_metrics_show_the_limit_the_clock_and_the_link(node):
    def lines():
        found = re.findall("(?m)^(?:power|clock|PCIe link) .*", node.ndp("status", "0"))
        return [" ".join(each.split()) for each in found]

    node.up("h200")
    node.sim("set --pcie-generation 1")
    node.start_kubelet()
    plugin = node.start_plugin(config=config())
    eventually(lambda: plugin.status()["gpus"][0]["use"]["pcieLanes"], "the GPU is polled")
    assert lines() == ["power 60 W, limit 700 W", "PCIe link Gen1 x16 while idle"]
    node.sim("set --load 100 --power 498 --bmc-power-limit 500 --sm-clock 1410 --pcie-generation 0 --pcie-lanes 8")
    wanted = ["power 498 W, limit 500 of 700 W", "clock 1410 of 1980 MHz", "PCIe link Gen5 x8"]
    eventually(lambda: lines() == wanted, "the status has the new figures", pause=0.1)
    assert plugin.metric("ndp_gpu_power_limit_watts", index="0") == 500
    assert plugin.metric("ndp_gpu_clock_hertz", index="0") == 1.41e9
    assert plugin.status()["gpus"][0]["use"].items() >= {
        "powerLimitMilliwatts": 500_000, "maxPowerLimitMilliwatts": 700_000, "clockMHz": 1410, "maxClockMHz": 1980,
        "pcieGeneration": 5, "pcieLanes": 8}.items()


def test_the_selftest_warns_of_a_low_power_limit(node):
    node.up("dgx-h200", "--gpus", "2")
    node.sim("set --gpu 1 --power-limit 350")
    warnings = {name: said for name, said in selftest(node).items() if said.startswith("warning")}
    assert list(warnings) == ["GPU 1 PowerLimitLow"]
    assert "nvidia-smi -i 1 -pl WATTS" in warnings["GPU 1 PowerLimitLow"]


@pytest.mark.parametrize(("gpus", "for_guests", "has_switch", "warns"), [
    (2, 0, True, False), (3, 0, True, True), (4, 0, True, False), (7, 0, True, True), (8, 0, True, False),
    (7, 1, True, False), (7, 0, False, False)])
def test_the_doctor_warns_of_an_odd_number_of_gpus_beside_nvswitches(node, gpus, for_guests, has_switch, warns):
    node.up("dgx-h200" if has_switch else "dgx1-v100", "--gpus", str(gpus))
    if for_guests:
        put_on_bus(node, "0000:f0:00.0", "vfio-pci")
    roots = f"--host-root={node.root}", f"--driver-root-ctr-path={node.root}"
    said = " ".join(node.ndp("doctor", *roots, ok=False).split())
    assert (f"only {gpus} GPUs on its PCI bus" in said) == warns
    assert (f"ok GPUs: the driver knows {gpus}" in said) != warns


@with_last_release
def test_the_last_release_ignores_the_stored_findings(node):
    plugin = node.serve("dgx-h200", config=config())
    node.sim("set --gpu 3 --pcie-lanes 4")
    wanted = slow_down_three(node) | {(3, "PcieLinkNarrow")}
    until_found(plugin, wanted)
    node.sim("set --confidential on")
    node.ndp("release")
    node.ndp("resume")
    node.wait_for(allocatable=0)
    plugin.stop()
    stored = json.loads((node.kubelet_dir / ".ndp-degraded").read_text())["gpus"][node.uuid(2)]
    assert stored["pcieGeneration"] == 5 and stored["findings"].keys() == {"PcieLinkSlow", "ConfidentialNotReady"}

    with last_release():
        old = node.start_plugin(config={"health": {"polling": {"interval": "1h"}}})
    node.wait_for(allocatable=8)
    assert findings(old) == {(3, "PcieLinkNarrow")} and old.metric("ndp_gpu_degraded") == 1
    old.stop()
    node.sim("set --confidential-ready 1")
    settle(node, node.start_plugin(config=config()), wanted, 8)
