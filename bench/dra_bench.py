#!/usr/bin/env python3
"""What a Prepare costs, and how much memory the agent needs, with 8, 80 and 1,024 devices.

    NDP_BIN_DIR=build/release/bin bench/dra_bench.py [--claims 50] [--devices 8 80 1024]

It runs the real plugin and agent on eight simulated GPUs with time-slicing. The kubelet, containerd
and the API server are stand-ins from tests/integration. The smallest node is measured again with 2,000
other processes. It exits with 1 if a target is missed.
"""

import argparse
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

import harness
import yaml

from support.api.dra_agent import CLAIMS, DRIVER, DraAgent, DraApi  # type: ignore[import-not-found]
from support.sim.dra import Dra  # type: ignore[import-not-found]
from support.sim.node import GPU, Node, eventually  # type: ignore[import-not-found]
from support.sim.node_kinds import NEW, TOOLKIT, put  # type: ignore[import-not-found]

GPUS = 8
MOST_MS = 20
MOST_GROWTH = 3
MOST_OF_LIMIT = 0.75
OTHER_PROCESSES = 2000
MOST_WITH_OTHERS = 1.2
# Longer than all delays after a call, so that each Prepare pays for the work that follows it.
PAUSE_S = 0.15


class Figures(NamedTuple):
    answer_ms: float
    plugin_ms: float
    agent_ms: float
    agent_mib: float


def processor_ms(pid: int) -> float:
    tasks = pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(each.read_text().split()[0]) for each in tasks) / 1e6


def peak_mib(pid: int) -> float:
    """Without the pages of the program, which the kernel can drop."""
    kib = dict(re.findall(r"(\w+):\s+(\d+) kB", pathlib.Path(f"/proc/{pid}/status").read_text()))
    return (int(kib["VmHWM"]) - int(kib["RssFile"])) / 1024


def measure(node: Node, agent: DraAgent, devices: int, claims: int, others: list[int]) -> Figures:
    api = agent.api
    node.up()
    put(node.root, NEW | TOOLKIT | {"bin/sh": "", "run/cdi/.keep": ""})
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    for pid in set(others) - {700}:  # that is the stand-in's
        (node.root / f"proc/{pid}").symlink_to(f"/proc/{pid}")
    dra = Dra(node, "shared")
    (dra.agent / "dra-cluster.json").unlink()  # the real agent writes it
    agent.start()
    shared = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": devices // GPUS}]}}}
    plugin = dra.serve(config=shared if devices > GPUS else {})
    eventually(lambda: len(api.devices()) == devices, "all devices are published", pause=0.1)
    result = {"request": "gpu", "driver": DRIVER, "pool": "n1", "device": next(iter(api.devices()))}
    time.sleep(2)  # until both are at rest

    pids = plugin.process.pid, agent.process.pid
    answers, costs = [], []
    for number in range(claims):
        uid = f"claim-{number}"
        api.put(f"{CLAIMS.replace('default', 'ns')}/{uid}", metadata={"uid": uid}, status={
            "allocation": {"devices": {"results": [result]}},
            "reservedFor": [{"resource": "pods", "name": f"pod-{number}", "uid": f"uid-{number}"}]})
        before, start = [processor_ms(pid) for pid in pids], time.perf_counter()
        outcome = dra.call("Prepare", uid).outcomes()[uid]
        answers.append((time.perf_counter() - start) * 1000)
        assert isinstance(outcome, list), outcome
        time.sleep(PAUSE_S)
        costs.append([processor_ms(pid) - used for pid, used in zip(pids, before, strict=True)])
        assert dra.call("Unprepare", uid).outcomes()[uid] == []
        time.sleep(PAUSE_S)

    node.xid(GPUS - 1, 79)
    eventually(lambda: any(api.devices().values()), "the fault is published", pause=0.1)
    time.sleep(2)  # the agent reads its slices back
    return Figures(statistics.median(answers), statistics.median(each[0] for each in costs),
                   statistics.median(each[1] for each in costs), peak_mib(pids[1]))


def run(devices: int, claims: int, processes: int = 0) -> Figures:
    with tempfile.TemporaryDirectory(prefix="ndp-") as name:
        folder = pathlib.Path(name)
        node, api = Node(folder), DraApi(folder)
        agent = DraAgent(folder, node, api)
        others = [subprocess.Popen(["sleep", "600"]) for _ in range(processes)]
        try:
            return measure(node, agent, devices, claims, [each.pid for each in others])
        finally:
            for each in others:
                each.kill()
                each.wait()
            agent.stop()
            node.close()
            api.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--claims", type=int, default=50)
    parser.add_argument("--devices", type=int, nargs="+", default=[8, 80, 1024], choices=range(GPUS, 1025, GPUS),
                        metavar="N", help="multiples of 8, up to 1024")
    options = parser.parse_args()
    values = yaml.safe_load((harness.ROOT / "deploy/chart/values.yaml").read_text())
    limit = int(values["agent"]["memory"].removesuffix("Mi"))
    print("| devices | Prepare, median | processor time of the plugin | … of the agent | the agent's peak memory |")
    print("|---|---|---|---|---|")
    rows = []
    for devices in sorted(options.devices):
        row = run(devices, options.claims)
        rows.append(row)
        print(f"| {devices:,} | {row.answer_ms:.1f} ms | {row.plugin_ms:.1f} ms | {row.agent_ms:.1f} ms "
              f"| {row.agent_mib:.1f} MiB |", flush=True)
    growth = (rows[-1].plugin_ms + rows[-1].agent_ms) / (rows[0].plugin_ms + rows[0].agent_ms)
    busy = run(min(options.devices), options.claims, OTHER_PROCESSES)
    targets = [("the slowest median of Prepare, ms", max(row.answer_ms for row in rows), MOST_MS),
               ("processor time, most devices to fewest", growth, MOST_GROWTH),
               (f"the plugin's processor time, {OTHER_PROCESSES:,} other processes to none",
                busy.plugin_ms / rows[0].plugin_ms, MOST_WITH_OTHERS),
               (f"the agent's peak under a limit of {limit} MiB", rows[-1].agent_mib, MOST_OF_LIMIT * limit)]
    for what, value, most in targets:
        print(f"{what}: {value:.1f}; wanted at most {most:g}{'' if value <= most else '; MISSED'}")
    return int(any(value > most for _, value, most in targets))


if __name__ == "__main__":
    sys.exit(main())
