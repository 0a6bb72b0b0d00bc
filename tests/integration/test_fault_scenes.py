"""What each kind of fault costs on each kind of node, with agent.evict and dra.evict enabled.

To compare releases, set NDP_BIN_DIR to their programs and add -rP, which prints each outcome.
"""

import dataclasses
import itertools

import pytest

from support.api.agent import agent
from support.sim.fault_scenes import Scene, SceneRun

__all__ = ["agent"]

# The scene, and whether the pods of the bad GPU are evicted before health.evictionDelay has passed.
SCENES = {Scene(*row): evicts for *row, evicts in [
    ("slow driver", 1, "shared", "device plugin", "restart", False),
    ("slow driver", 2, "mig",    "dra",           "running", False),
    ("slow driver", 8, "whole",  "dra",           "restart", False),
    ("slow error",  1, "mig",    "dra",           "restart", False),
    ("slow error",  2, "whole",  "dra",           "running", False),
    ("slow error",  8, "shared", "device plugin", "running", False),
    ("stall",       1, "whole",  "device plugin", "restart", False),
    ("stall",       2, "shared", "dra",           "restart", False),
    ("stall",       8, "mig",    "device plugin", "running", False),
    ("hang",        1, "shared", "dra",           "running", False),
    ("hang",        2, "mig",    "device plugin", "restart", False),
    ("hang",        8, "whole",  "dra",           "restart", False),
    ("lost",        1, "whole",  "device plugin", "running", True),
    ("lost",        2, "shared", "device plugin", "restart", True),
    ("lost",        8, "mig",    "dra",           "running", True),
    ("missing",     1, "mig",    "dra",           "running", True),
    ("missing",     2, "whole",  "dra",           "restart", True),
    ("missing",     8, "shared", "device plugin", "restart", True),
    ("contained",   1, "mig",    "device plugin", "running", False),
    ("contained",   2, "whole",  "device plugin", "restart", False),
    ("contained",   8, "shared", "dra",           "running", False),
    ("xid 48",      1, "shared", "dra",           "running", True),
    ("xid 48",      2, "mig",    "dra",           "restart", True),
    ("xid 48",      8, "whole",  "device plugin", "running", True),
]}  # fmt: skip


def test_the_scenes_cover_all_pairs():
    columns = zip(*map(dataclasses.astuple, SCENES), strict=True)
    for first, second in itertools.combinations(columns, 2):
        assert set(zip(first, second, strict=True)) == set(itertools.product(first, second))


@pytest.mark.long
@pytest.mark.parametrize("scene", SCENES, ids=str)
def test_a_fault_costs_no_more_than_its_gpu(agent, scene):
    run = SceneRun(agent, scene)
    outcome = run.run(evicts=SCENES[scene])
    print("outcome", scene, outcome.as_json())

    assert outcome.alive
    assert outcome.evicted == ({run.bad} if SCENES[scene] else set())
    if not scene.fault.startswith("slow"):
        assert outcome.withdrawn_after_s is not None and not outcome.advertised_while_bad
        assert outcome.healthy_during_fault == run.all - {run.bad}
    # A stall holds the driver's locks, so the other GPUs can be silent for a while too.
    if scene.fault not in ("slow driver", "stall"):
        assert outcome.ever_withdrawn <= {run.bad}
    if scene.fault in ("contained", "xid 48") or (scene.fault, scene.when) == ("lost", "restart"):
        assert outcome.sessions == len(run.node.plugins)
    assert outcome.recovered_after_s is not None
