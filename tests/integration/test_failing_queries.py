"""GPUs that are there, but for which nvidia-smi would show "ERR!"."""

import pytest

from support.sim.node import eventually, quick
from support.sim.rebuilt import findings, settle
from support.sim.smi import Smi

CONFIG = quick(grace="30s")


def fail(
    node, gpu=None, functions="Name Temperature PowerUsage UtilizationRates TotalEccErrors", how="--error unknown"
):
    for name in functions.split():
        node.sim(f"function --function nvmlDeviceGet{name} {how}" + ("" if gpu is None else f" --gpu {gpu}"))


def test_it_is_unhealthy_from_the_first_list_on_and_recovers_with_its_name(node):
    node.up("dgx-h100", "--gpus", "3")
    fail(node, 0)
    node.start_kubelet()
    plugin = node.start_plugin(config=CONFIG)
    plugin.until_unhealthy(node.uuid(0), "DriverError", "Unknown Error")
    fail(node, 1, "PowerUsage UtilizationRates", "--error timeout")
    node.wait_for(capacity=3, allocatable=1)
    fail(node, 2)
    settle(node, plugin, {(gpu, "DriverError") for gpu in range(3)}, 3)
    assert node.unhealthy() == {node.uuid(0), node.uuid(1)}, "the last GPU has no good peer, and the others stay"
    node.sim("clear")
    node.wait_for(allocatable=3)
    eventually(lambda: all("H100" in gpu["name"] for gpu in plugin.status()["gpus"]), "the name is read")
    assert not findings(plugin)


def test_errors_of_all_gpus_and_errors_that_are_not_of_a_gpu_cost_none(node):
    plugin = node.serve("pcie-t4", 4, config=CONFIG)
    fail(node, 0, "PowerUsage")
    for gpu, error in enumerate(["not-supported", "invalid-argument", "operating-system"], 1):
        fail(node, gpu, "Temperature UtilizationRates TotalEccErrors", f"--error {error}")
    settle(node, plugin, set(), 4)
    node.sim("clear")
    fail(node)
    everywhere = {(gpu, "DriverError") for gpu in range(4)}
    settle(node, plugin, everywhere, 4)
    plugin.stop()
    settle(node, plugin := node.start_plugin(config=CONFIG), everywhere, 4)
    node.ndp("release")
    node.ndp("resume")
    settle(node, plugin, everywhere, 4)
    assert all(each["healthy"] == 4 for each in node.lists())


def test_memory_that_cannot_be_read_costs_a_gpu_only_beside_a_good_one(node):
    plugin = node.serve("pcie-t4", 4, config=CONFIG)
    fail(node, None, "MemoryInfo", "--error operating-system")
    settle(node, plugin, set(), 4)
    fail(node, None, "MemoryInfo")
    settle(node, plugin, {(gpu, "DriverError") for gpu in range(4)}, 4)
    assert all(each["healthy"] == 4 for each in node.lists())
    node.sim("clear")
    fail(node, 2, "MemoryInfo")
    plugin.until_unhealthy(node.uuid(2), "DriverError", "nvmlDeviceGetMemoryInfo")


@pytest.mark.parametrize(("vgpu", "blocks"), [(-1, True), (1, False)])
def test_the_only_gpu_is_to_blame_unless_it_is_virtual(node, vgpu, blocks):
    node.up("pcie-t4", "--gpus", "1")
    node.sim(f"set --vgpu-license={vgpu}")
    fail(node)
    node.start_kubelet()
    plugin = node.start_plugin(config=CONFIG)
    settle(node, plugin, {(0, "DriverError")}, 1)
    assert plugin.conditions()[0]["blocks"] == blocks


def test_a_reset_that_has_not_helped_says_so(node):
    node.up("dgx-h100", "--gpus", "2")
    Smi(node)
    fail(node, 0)
    node.kubelet_dir.mkdir(exist_ok=True)  # without a kubelet, a reset waits for no admission
    plugin = node.start_plugin(config={"health": {"polling": {"interval": "1h"}}})
    plugin.until_unhealthy(node.uuid(0), "DriverError")
    assert "keep failing" in node.ndp("reset", "0", ok=False)
    assert plugin.reasons(node.uuid(0)) and not plugin.reasons(node.uuid(1))
