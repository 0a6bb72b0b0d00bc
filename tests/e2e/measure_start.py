"""The processor time of a container's start, by the way that it gets the driver.

    tests/e2e/run.sh tests/e2e/measure_start.py -s
"""

import os
import pathlib
import resource
import statistics

from support.containers.hard_images import DriverNode, make_base

ROUNDS = 21


def used():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def test_measure():
    folder = pathlib.Path(os.environ["NDP_E2E_DIR"])
    node, image = DriverNode(folder / "node", "Ubuntu"), make_base(folder / "image")
    ways = {name: node.hand_out("device-plugin", name, True) for name in ["cdi-cri", "cdi-mounts", "driver-mounts"]}
    times = {name: [] for name in ways}
    for _ in range(ROUNDS):
        for name, edits in ways.items():
            before = used()
            assert "started" in node.start(edits, [image], "echo started")
            times[name].append(used() - before)
    for name, each in times.items():
        ratio = statistics.median(each) / statistics.median(times["cdi-cri"])
        print(f"{name}: {len(ways[name]['mounts'])} mounts, {statistics.median(each) * 1000:.0f} ms, ratio {ratio:.2f}")
