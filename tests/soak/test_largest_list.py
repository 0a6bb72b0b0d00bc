"""The largest device list that the kubelet takes (4 MiB) really reaches it."""

import re

from support.sim.node import GPU, LIMIT_S, eventually


def test_the_largest_list_that_fits_reaches_the_kubelet_and_the_next_one_is_refused(node):  # noqa: F811
    def start(replicas):
        sharing = {"timeSlicing": {"resources": [{"name": GPU, "replicas": replicas}]}}
        return node.start_plugin(config={"sharing": sharing})

    def until(**wanted):
        # Each step moves megabytes, which is slow on a busy machine. So the timeout is longer.
        eventually(lambda: node.ask("wait", resource=GPU, timeout_ms=10_000, **wanted)["ok"], f"{wanted}", 120)

    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()

    def refused(replicas):
        """The size of the list that would be too long."""
        plugin = start(replicas)
        assert plugin.process.wait(LIMIT_S) == 1
        return int(re.search(rf"\b{replicas} replicas\b.*?(\d+) bytes", plugin.log())[1])

    limit = 4 << 20
    # Each replica with five digits adds the same number of bytes.
    size = refused(90_000)
    most = 90_000 + (limit - size) // (refused(90_001) - size)
    assert limit < refused(most + 1) < limit + 200
    plugin = start(most)
    until(capacity=2 * most, allocatable=2 * most)
    for gpu in range(2):  # a list is longest when all are Unhealthy
        node.sim("gpu", "--gpu", str(gpu), "--state", "lost")
    until(capacity=2 * most, allocatable=0)
    assert plugin.status()["resources"][0]["registration"]["registered"]
