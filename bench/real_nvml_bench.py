#!/usr/bin/env python3
"""What a device plugin costs on NVIDIA's real NVML 550 with eight H100s, whose kernel module is our stand-in.

    NDP_BIN_DIR=build/release/bin OTHER=PROGRAM bench/real_nvml_bench.py [SECONDS]

It needs root. All machines run side by side, with default settings. The rest lasts ten polls, because ndp
counts links in every tenth. Processor time includes the stand-in's.
"""

import concurrent.futures
import dataclasses
import os
import pathlib
import re
import subprocess
import sys
import time

import harness

from support.realnvml import isolation  # type: ignore[import-not-found]
from support.realnvml.machine import WORK, Machine, has_real_driver, write  # type: ignore[import-not-found]
from support.sim.node import BIN  # type: ignore[import-not-found]

GPUS = 8
INTERVAL_S = 30
START_S = 15
# The first three polls count the links too.
EARLY_POLLS_S = 90


@dataclasses.dataclass
class Run:
    title: str
    program: str
    seconds: int
    mig: bool = False
    layout: bool = False


def processor_s(pid: int) -> float:
    return time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid returns


def measure(run: Run) -> dict[str, str]:
    machine = Machine().boot("550", GPUS)
    if run.mig:
        machine.partition(",".join(map(str, range(GPUS))), ",".join(["1g.10gb"] * 7))
    node = machine.node()
    os.makedirs("/var/lib/kubelet")
    os.symlink(node.kubelet_dir, "/var/lib/kubelet/device-plugins")
    env = {"DRIVER_ROOT_CTR_PATH": "/", "CONTAINER_DRIVER_ROOT": "/", "MIG_STRATEGY": "single" if run.mig else "none"}
    if run.layout:
        env["CONFIG_FILE"] = str(write(WORK / "config.yaml", "version: v1\nmig: {layout: all-1g.10gb}\n"))

    before = machine.kernel.calls
    with (WORK / "plugin.log").open("w") as log:
        pid = subprocess.Popen([run.program], env=os.environ | env, stdout=log, stderr=log).pid
    try:
        node.wait_for(allocatable=GPUS * (7 if run.mig else 1))
    except AssertionError:
        print((WORK / "plugin.log").read_text()[-2000:], file=sys.stderr)
        raise
    time.sleep(START_S)
    start_calls, start_s = machine.kernel.calls - before, processor_s(pid)
    time.sleep(EARLY_POLLS_S)
    before, before_s = machine.kernel.calls, processor_s(pid)
    time.sleep(run.seconds)
    rested, rest_s = machine.kernel.calls, processor_s(pid) - before_s
    node.allocate(4)
    (kib,) = re.findall(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return {"kernel calls at the start": f"{start_calls:,}",
            "processor time of the start": f"{start_s * 1000:,.0f} ms",
            f"kernel calls in {INTERVAL_S} s at rest": f"{(rested - before) * INTERVAL_S / run.seconds:,.0f}",
            "share of one processor at rest": f"{100 * rest_s / run.seconds:.3f} %",
            "kernel calls for a pod with 4 devices": f"{machine.kernel.calls - rested:,}",
            "peak memory": f"{int(kib) / 1024:.1f} MiB"}


def isolated(run: Run) -> dict[str, str]:
    figures: dict[str, str] = isolation.run(lambda: measure(run))
    return figures


def main() -> int:
    if os.geteuid() != 0 or has_real_driver():
        print("This needs root, and a machine without NVIDIA's kernel module.", file=sys.stderr)
        return 1
    subprocess.run([harness.ROOT / "tests/driver/prepare.sh"], check=True)
    seconds = int(sys.argv[1]) if sys.argv[1:] else 10 * INTERVAL_S
    ndp = str(BIN / "nvidia-device-plugin")
    runs = [Run("ndp", ndp, seconds), Run("ndp, 56 MIG", ndp, seconds, mig=True),
            Run("ndp, layout", ndp, seconds, mig=True, layout=True)]
    if other := os.environ.get("OTHER"):
        other = os.path.abspath(other)
        runs += [Run("other", other, seconds), Run("other, 56 MIG", other, seconds, mig=True)]
    with concurrent.futures.ProcessPoolExecutor(len(runs)) as pool:
        columns = list(pool.map(isolated, runs))
    print(" " * 38 + "".join(f"{run.title:>15}" for run in runs))
    for row in columns[0]:
        print(f"{row:38}" + "".join(f"{column[row]:>15}" for column in columns))
    return 0


if __name__ == "__main__":
    sys.exit(main())
