#!/usr/bin/env python3
"""How long after its last pod has terminated a waiting reset begins, with the device plugin API.

    NDP_BIN_DIR=build/release/bin bench/reset_bench.py

Each case has its own simulated node, whose kubelet keeps the terminated pod in its checkpoint, as a real one does.
All run at the same time. It takes about 130 s, and exits with 1 if the target is missed.
"""

import contextlib
import pathlib
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import harness  # noqa: F401

from support.sim.node import Node, eventually  # type: ignore[import-not-found]
from support.sim.smi import Smi  # type: ignore[import-not-found]

# Since `ndp reset`. Each is just after one of ndp's queries of the kubelet, which is the worst time.
POD_ENDS_AFTER_S = [11, 61, 116]
TARGET_S = 15


def delay_of_reset(pod_ends_after_s: int) -> float:
    with (tempfile.TemporaryDirectory(prefix="ndp-") as folder,
          contextlib.closing(Node(pathlib.Path(folder))) as node):
        plugin = node.serve()
        smi = Smi(node)
        node.allocate(8, pod="train")
        node.ndp("reset", "0", "--no-wait")
        time.sleep(pod_ends_after_s)
        if smi.calls() or not plugin.conditions(reason="ResetWaits"):
            sys.exit("the reset has not waited for the pod")
        node.do("release", pod="train", keep_checkpoint=True)
        ended = time.monotonic()
        eventually(smi.calls, "the reset begins", 60)
        return time.monotonic() - ended


def main() -> int:
    with ThreadPoolExecutor(len(POD_ENDS_AFTER_S)) as pool:
        delays = list(pool.map(delay_of_reset, POD_ENDS_AFTER_S))
    for waited, delay in zip(POD_ENDS_AFTER_S, delays, strict=True):
        print(f"the pod terminates after {waited} s: the reset begins {delay:.1f} s later")
    print(f"target: at most {TARGET_S} s")
    return int(max(delays) > TARGET_S)


if __name__ == "__main__":
    sys.exit(main())
