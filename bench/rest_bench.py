#!/usr/bin/env python3
"""The plugin's processor time at rest with each way to deliver the driver, beside `envvar`.

    NDP_BIN_DIR=build/release/bin bench/rest_bench.py

Each plugin has its own simulated DGX H100 with k3s and NVIDIA's toolkit. All run at the same time, so
the machine's load affects them alike. It takes about 140 s, and exits with 1 if the target is missed.
"""

import contextlib
import dataclasses
import pathlib
import sys
import tempfile
import time

import harness  # noqa: F401

from support.sim.node import Node  # type: ignore[import-not-found]
from support.sim.node_kinds import KINDS  # type: ignore[import-not-found]
from support.sim.pods import Instance  # type: ignore[import-not-found]

STRATEGIES = ["envvar", "cdi-mounts", "cdi-cri", "driver-mounts"]
AFTER_START_S = 10
SPAN_S = 120  # a multiple of the intervals of polls (20 s) and scans (30 s)
MOST_RATIO = 1.5


def start(stack: contextlib.ExitStack, strategy: str) -> int:
    """Returns the ID of the plugin's processor clock, which also counts threads that have ended."""
    node = Node(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ndp-"))))
    stack.callback(node.close)
    dataclasses.replace(KINDS["k3s with the toolkit"], profile="dgx-h100").up(node)
    pid: int = Instance(node, "device-plugin", f"--device-list-strategy={strategy}").serve(8).plugin.process.pid
    return ~pid << 3 | 2  # what clock_getcpuclockid returns


def main() -> int:
    with contextlib.ExitStack() as stack:
        clocks = {strategy: start(stack, strategy) for strategy in STRATEGIES}
        time.sleep(AFTER_START_S)
        before = {strategy: time.clock_gettime(clock) for strategy, clock in clocks.items()}
        time.sleep(SPAN_S)
        used = {strategy: time.clock_gettime(clock) - before[strategy] for strategy, clock in clocks.items()}
    for strategy, seconds in used.items():
        print(f"{strategy}: {100 * seconds / SPAN_S:.3f} % of one processor, ratio {seconds / used['envvar']:.2f}")
    print(f"target for cdi-mounts: a ratio of at most {MOST_RATIO}")
    return int(used["cdi-mounts"] > MOST_RATIO * used["envvar"])


if __name__ == "__main__":
    sys.exit(main())
