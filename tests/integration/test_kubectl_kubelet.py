"""`kubectl ndp` points to the kubelet if the Node lacks devices that the plugin has sent to the kubelet."""

import pytest

from support.api.dra_fleet import why
from support.sim.node import GPU, eventually

STEP = "check the kubelet's log"


@pytest.fixture
def report(node):
    node.up("dgx-h100", "--gpus", "4")
    node.start_kubelet()
    plugin = node.start_plugin()
    node.wait_for(capacity=4, allocatable=4)
    eventually(lambda: plugin.status()["resources"][0]["registration"]["registered"], "the plugin is registered")
    return plugin.status()


def answers(fleet, report, capacity, allocatable, labelled=True):
    """Of the overview, and of `why` for a pending pod."""
    fleet.add_node("n1", capacity, allocatable, {f"{GPU}.count": "4"} if labelled else {})
    if not capacity:
        fleet.api.objects["/api/v1/nodes/n1"]["status"]["allocatable"].clear()
    fleet.add_plugin("n1", **report)
    return [" ".join(text.split()) for text in (fleet.run(), why(fleet))]


def test_the_kubelet_is_the_suspect(fleet, report):
    for capacity, labelled in (0, True), (0, False), (4, True):
        for text in answers(fleet, report, capacity, 0, labelled):
            assert f"advertises 4 healthy {GPU} to the kubelet, but the Node has 0 allocatable" in text
            assert STEP in text and "check that the device plugin runs" not in text
    assert "the Node has 3 allocatable" in answers(fleet, report, 4, 3)[0]


def test_the_kubelet_is_not_blamed_for_devices_that_it_was_not_sent(fleet, report):
    (resource,) = report["resources"]
    assert STEP not in str(answers(fleet, report, 4, 4))
    second = {"reason": "SecondPlugin", "message": "another plugin has registered"}
    assert STEP not in str(answers(fleet, report | {"conditions": [second]}, 0, 0))
    resource["healthy"] = 0
    assert STEP not in str(answers(fleet, report, 4, 0))
    resource["healthy"], resource["registration"]["registered"] = 4, False
    assert STEP not in str(answers(fleet, report, 0, 0))
