"""The pod resources API leaves out the GPUs of init containers."""

import pytest

from support.sim.node import GPU, eventually, logged

SHARED = f"{GPU}.shared"


@pytest.mark.long
def test_gpus_of_init_containers_are_withheld_until_their_pods_end(node):
    plugin = node.serve("pcie-t4", 4, config={})
    node.allocate(1, pod="both")
    node.allocate(1, pod="both", init=True)
    node.allocate(1, pod="only-init", init=True)
    node.allocate(1, pod="ended", init=True)
    node.do("release", pod="ended", keep_checkpoint=True)
    node.write_config(
        {"sharing": {"timeSlicing": {"renameByDefault": True, "resources": [{"name": GPU, "replicas": 2}]}}})
    node.wait_for(SHARED, capacity=8, allocatable=2)
    eventually(lambda: len(plugin.conditions(GPU, reason="HeldByPod")) == 3, "three GPUs wait")
    node.do("release", pod="only-init", keep_checkpoint=True)
    node.wait_for(SHARED, allocatable=4)
    # No other GPU was free, not even for a moment.
    changes = logged(plugin.log(), reason="HeldByPod", resource=SHARED)
    assert sum("condition ended" in line for line in changes) == 2
