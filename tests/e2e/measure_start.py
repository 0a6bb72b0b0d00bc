"""The processor time of a container's start, by the way that it gets the driver.

    tests/e2e/run.sh tests/e2e/measure_start.py -s

OTHER=PROGRAM also measures the ndp of another release.
"""

import os
import pathlib
import resource
import statistics

import pytest

from support.containers.hard_images import CRUN, DriverNode, make_base
from support.sim.node import BIN

ROUNDS = 21


def used():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


@pytest.mark.parametrize("crun", [False, True], ids=["runc", "crun"])
@pytest.mark.parametrize("driver", ["small", "whole"])
def test_measure(driver, crun, monkeypatch):
    folder = pathlib.Path(os.environ["NDP_E2E_DIR"], f"{driver}{crun:d}")
    node, image = DriverNode(folder / "node", "Ubuntu"), make_base(folder / "image")
    if driver == "whole":
        node.complete_driver()
    ways = {name: node.hand_out("device-plugin", name, True, crun=crun)
            for name in ["cdi-cri", "cdi-mounts", "driver-mounts"]}
    if other := os.environ.get("OTHER"):
        (folder / "ndp").symlink_to(other)
        (folder / "ndp-sim").symlink_to(BIN / "ndp-sim")
        monkeypatch.setattr("support.sim.node.BIN", folder)
        ways["cdi-mounts of the other"] = node.hand_out("device-plugin", "cdi-mounts", True, crun=crun)
    for name in [name for name in ways if "cdi-mounts" in name]:  # as with a toolkit before 1.20.1
        ways[f"{name}, no hook for limits"] = ways[name] | {
            "hooks": [hook for hook in ways[name]["hooks"] if "apply-cuda-memory-limits" not in hook["args"]]}
    times = {name: [] for name in ways}
    for _ in range(ROUNDS):
        for name, edits in ways.items():
            before = used()
            assert "started" in node.start(edits, [image], "echo started", (), CRUN if crun else "runc", as_root=True)
            times[name].append(used() - before)
    print(f"\n{driver} driver, {'crun' if crun else 'runc'}")
    for name, each in times.items():
        ratio = statistics.median(each) / statistics.median(times["cdi-cri"])
        print(f"{name}: {len(ways[name]['mounts'])} mounts, {statistics.median(each) * 1000:.0f} ms, ratio {ratio:.2f}")
