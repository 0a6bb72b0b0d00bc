"""A GPU on which CUDA cannot start is never Healthy, not even in the first list."""

import pytest

from support.sim.node import eventually


@pytest.mark.parametrize("driver_is_late", [False, True])
def test_what_polls_find_counts_from_the_first_list(node, driver_is_late):
    node.up("dgx-h100", "--gpus", "6")
    node.start_kubelet()
    if driver_is_late:
        node.sim("function --function nvmlInitWithFlags --error 9")
        plugin = node.start_plugin("--fail-on-init-error=false")
        eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "it waits for the driver")
    faults = ["--fabric not-started", "--fabric in-progress", "--fabric-status 999", "--compute-mode prohibited",
              "--temperature 120"]
    for gpu, fault in enumerate(faults):
        node.sim(f"set --gpu {gpu} {fault}")
    if driver_is_late:
        node.sim("function --function nvmlInitWithFlags --error 0")
    else:
        node.start_plugin()
    first = eventually(node.lists, "the first list")[0]
    assert first["healthy"] == 1, first


@pytest.mark.parametrize("state", ["in-progress", "not-started"])
def test_a_node_with_nvswitches_waits_for_its_fabric(node, state):
    node.up("dgx-h100", "--gpus", "2")
    node.sim(f"set --fabric {state}")
    node.start_kubelet()
    hourly = {"polling": {"interval": "1h"}, "recovery": {"probeInterval": "1h"}}
    plugin = node.start_plugin(config={"health": hourly})
    assert eventually(node.lists, "the first list")[0]["healthy"] == 0
    assert len(plugin.conditions(reason="NotInFabric", blocks=True)) == 2
    node.sim("set --fabric completed")
    node.wait_for(capacity=2, allocatable=2)


def test_without_a_switch_a_fabric_that_is_not_started_is_a_warning(node):
    node.up("pcie-t4")
    node.sim("set --fabric not-started")
    node.start_kubelet()
    plugin = node.start_plugin()
    eventually(lambda: len(plugin.conditions(reason="NotInFabric", blocks=False)) == 4, "the warnings")
    node.wait_for(capacity=4, allocatable=4)


@pytest.mark.parametrize(("machine", "status", "blocks"), [
    ("pcie-t4", 3, False), ("pcie-t4", 999, True), ("dgx-h100", 3, True)])
def test_a_failed_registration_blocks_unless_there_is_no_fabric(node, machine, status, blocks):
    node.up(machine, "--gpus", "2")
    node.sim(f"set --fabric completed --fabric-status {status}")
    node.start_kubelet()
    plugin = node.start_plugin()
    assert eventually(node.lists, "the first list")[0]["healthy"] == (0 if blocks else 2)
    eventually(lambda: plugin.conditions("cannot use NVLink", blocks=blocks), "it says what is lost")
