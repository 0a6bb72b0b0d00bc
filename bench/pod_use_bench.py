#!/usr/bin/env python3
"""What the plugin costs with all its metrics on, and 80 pods on eight time-sliced GPUs.

    NDP_BIN_DIR=build/release/bin bench/pod_use_bench.py

Polls and scrapes come every 30 s. The driver, the kubelet and /proc are simulated. It takes two
minutes, and exits with 1 if a target is missed.
"""

import pathlib
import re
import sys
import tempfile
import time
import uuid

import harness  # noqa: F401

from support.sim.node import Node, eventually  # type: ignore[import-not-found]
from support.sim.use import run_process, time_sliced  # type: ignore[import-not-found]

GPUS = 8
PODS = 80
INTERVAL_S = 30
SCRAPES = 3
MOST_MIB = 20
MOST_PERCENT = 0.2


def processor_s(pid: int) -> float:
    """With the threads that have ended, such as those of polls."""
    return time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid returns


def measure(node: Node) -> tuple[float, float]:
    """The peak of the resident memory in MiB, and the percentage of one processor."""
    node.up("dgx-h100")
    node.sim("set --sm-clock 1980 --memory-clock 2619 --memory-temperature 64 --energy 1 --fan 40")
    node.sim("set --max-sm-clock 1980 --max-memory-clock 2619 --power-limit 700 --max-power-limit 700")
    node.start_kubelet()
    plugin = node.start_plugin("--pod-metrics", "--dcgm-metrics", config=time_sliced(PODS // GPUS))
    node.wait_for(allocatable=PODS)
    for number in range(PODS):
        pod = str(uuid.uuid4())
        (share,) = node.allocate(1, pod=pod)["devices"]
        gpu = next(index for index in range(GPUS) if share.startswith(node.uuid(index)))
        run_process(node, 1000 + number, pod, gpu, 4096, 5)

    def has_all_pods() -> bool:
        return bool(plugin.get("/metrics")[1].count("\nndp_pod_gpu_load_ratio{") == PODS)

    eventually(has_all_pods, "each pod has its figures", 4 * INTERVAL_S)
    pid = plugin.process.pid
    before = processor_s(pid)
    for _ in range(SCRAPES):
        time.sleep(INTERVAL_S)
        assert has_all_pods()
    percent = 100 * (processor_s(pid) - before) / (SCRAPES * INTERVAL_S)
    (kib,) = re.findall(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(kib) / 1024, percent


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="ndp-") as folder:
        node = Node(pathlib.Path(folder))
        try:
            mib, percent = measure(node)
        finally:
            node.close()
    print(f"peak memory: {mib:.1f} MiB (target: at most {MOST_MIB})")
    print(f"share of one processor: {percent:.3f} % (target: at most {MOST_PERCENT})")
    return int(mib > MOST_MIB or percent > MOST_PERCENT)


if __name__ == "__main__":
    sys.exit(main())
