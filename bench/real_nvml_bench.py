#!/usr/bin/env python3
"""What a device plugin costs on NVIDIA's real NVML 550 with eight H100s, whose kernel module is our stand-in.

    NDP_BIN_DIR=build/release/bin OTHER=PROGRAM OTHER_GFD=PROGRAM bench/real_nvml_bench.py [SECONDS]

OTHER is another device plugin, and OTHER_GFD its gpu-feature-discovery. A column with a plus has the sums of
a plugin and the program that publishes its labels, here to a simulated API server.

It needs root. All machines run side by side, with default settings. Each has the tests' simulated containerd with
CDI, stand-ins for NVIDIA's toolkit, and eight pods with a device each. Only ndp gets the probes of its chart. The
rest lasts ten polls, because ndp counts links in every tenth. Processor time includes the stand-in's.
"""

import concurrent.futures
import dataclasses
import multiprocessing
import os
import pathlib
import re
import subprocess
import sys
import threading
import time
import urllib.request

import harness

from support.api.agent import Agent  # type: ignore[import-not-found]
from support.realnvml import isolation  # type: ignore[import-not-found]
from support.realnvml.machine import WORK, Machine, has_real_driver, write  # type: ignore[import-not-found]
from support.sim.node import BIN, eventually  # type: ignore[import-not-found]
from support.sim.node_kinds import CONTAINERD, TOOLKIT, put  # type: ignore[import-not-found]
from support.sim.runtime import Runtime, config_in_force  # type: ignore[import-not-found]

GPUS = 8
INTERVAL_S = 30
START_S = 15
# The first three polls count the links too.
EARLY_POLLS_S = 90
PODS = 8
ADDRESS = "127.0.0.1:9440"
PROBE_PERIODS_S = {"/readyz": 5, "/livez": 20}  # as in the chart


@dataclasses.dataclass
class Run:
    title: str
    program: str
    seconds: int
    mig: bool = False
    layout: bool = False
    agent: bool = False
    gfd: str = ""
    is_ndp: bool = True


def processor_s(pids: list[int]) -> float:
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # what clock_getcpuclockid returns


def peak_mib(pid: int) -> float:
    (kib,) = re.findall(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(kib) / 1024


def start(program: str, env: dict[str, str]) -> int:
    with (WORK / f"{os.path.basename(program)}.log").open("w") as log:
        return subprocess.Popen([program], env=os.environ | env, stdout=log, stderr=log).pid


def probe(path: str, period_s: int, failures: list[str]) -> None:
    while True:
        time.sleep(period_s)
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{ADDRESS}{path}") as answer:
                answer.read()
        except OSError as error:
            failures.append(f"{path}: {error}")


def measure(run: Run) -> dict[str, str]:
    machine = Machine().boot("550", GPUS)
    if run.mig:
        machine.partition(",".join(map(str, range(GPUS))), ",".join(["1g.10gb"] * 7))
    put(pathlib.Path("/"), TOOLKIT)
    Runtime(pathlib.Path("/", CONTAINERD), "containerd", "v2.4.0", config_in_force("2.4", {}))
    node = machine.node()
    os.makedirs("/var/lib/kubelet")
    os.symlink(node.kubelet_dir, "/var/lib/kubelet/device-plugins")
    env = {"DRIVER_ROOT_CTR_PATH": "/", "CONTAINER_DRIVER_ROOT": "/", "MIG_STRATEGY": "single" if run.mig else "none"}
    if run.is_ndp:
        env |= {"HOST_ROOT": "/", "LISTEN_ADDRESS": ADDRESS, "DEVICE_LIST_STRATEGY": "auto"}
    if run.layout:
        env["CONFIG_FILE"] = str(write(WORK / "config.yaml", "version: v1\nmig: {layout: all-1g.10gb}\n"))

    before = machine.kernel.calls
    pids = []
    agent = Agent(WORK, node) if run.agent or run.gfd else None
    if agent and run.gfd:
        pids.append(start(run.gfd, env | {"KUBECONFIG": str(agent.api.kubeconfig), "NODE_NAME": "n1",
                                          "NAMESPACE": "gpu"}))
    elif agent:
        agent.start_as_in_chart("--label-node", "--config-file-srcdir=")
        pids.append(agent.process.pid)
        env["AGENT_DIR"] = str(agent.link.parent)
    pids.append(start(run.program, env))
    try:
        node.wait_for(allocatable=GPUS * (7 if run.mig else 1))
        if agent:
            eventually(lambda: agent.published()["gpu.count"] == str(GPUS), "the labels are published", pause=0.1)
    except AssertionError:
        for log in WORK.glob("*.log"):
            print(f"{run.title}, {log.name}: {log.read_text()[-2000:]}", file=sys.stderr)
        raise
    time.sleep(START_S)
    start_calls, start_s = machine.kernel.calls - before, processor_s(pids)
    before = machine.kernel.calls
    node.allocate(4, pod="first")
    pod_calls = machine.kernel.calls - before
    node.do("release", pod="first")
    for i in range(PODS):
        node.allocate(1, pod=f"pod-{i}")
    failures: list[str] = []
    for path, period_s in PROBE_PERIODS_S.items() if run.is_ndp else []:
        threading.Thread(target=probe, args=(path, period_s, failures), daemon=True).start()
    time.sleep(EARLY_POLLS_S)
    before, before_s = machine.kernel.calls, processor_s(pids)
    time.sleep(run.seconds)
    rested, rest_s = machine.kernel.calls, processor_s(pids) - before_s
    assert not failures, failures
    assert not run.is_ndp or list(pathlib.Path("/run/cdi").glob("*.json")), "ndp does not use CDI"
    return {"kernel calls at the start": f"{start_calls:,}",
            "processor time of the start": f"{start_s * 1000:,.0f} ms",
            f"kernel calls in {INTERVAL_S} s at rest": f"{(rested - before) * INTERVAL_S / run.seconds:,.0f}",
            "share of one processor at rest": f"{100 * rest_s / run.seconds:.3f} %",
            "kernel calls for a pod with 4 devices": f"{pod_calls:,}",
            "peak memory": f"{sum(map(peak_mib, pids)):.1f} MiB"}


def isolated(run: Run) -> dict[str, str]:
    figures: dict[str, str] = isolation.run(lambda: measure(run))
    return figures


def main() -> int:
    if os.geteuid() != 0 or has_real_driver():
        print("This needs root, and a machine without NVIDIA's kernel module.", file=sys.stderr)
        return 1
    if os.environ.get("OTHER_GFD") and not os.environ.get("OTHER"):
        print("OTHER_GFD is measured together with its plugin. Set OTHER too.", file=sys.stderr)
        return 1
    subprocess.run([harness.ROOT / "tests/driver/prepare.sh"], check=True)
    seconds = int(sys.argv[1]) if sys.argv[1:] else 10 * INTERVAL_S
    ndp = str(BIN / "nvidia-device-plugin")
    runs = [Run("ndp", ndp, seconds), Run("ndp, 56 MIG", ndp, seconds, mig=True),
            Run("ndp, layout", ndp, seconds, mig=True, layout=True), Run("ndp + agent", ndp, seconds, agent=True)]
    if other := os.environ.get("OTHER"):
        other = os.path.abspath(other)
        runs += [Run("other", other, seconds, is_ndp=False),
                 Run("other, 56 MIG", other, seconds, mig=True, is_ndp=False)]
        if gfd := os.environ.get("OTHER_GFD"):
            runs.append(Run("other + GFD", other, seconds, gfd=os.path.abspath(gfd), is_ndp=False))
    with concurrent.futures.ProcessPoolExecutor(len(runs), multiprocessing.get_context("fork")) as pool:
        columns = list(pool.map(isolated, runs))
    print(" " * 38 + "".join(f"{run.title:>15}" for run in runs))
    for row in columns[0]:
        print(f"{row:38}" + "".join(f"{column[row]:>15}" for column in columns))
    return 0


if __name__ == "__main__":
    sys.exit(main())
