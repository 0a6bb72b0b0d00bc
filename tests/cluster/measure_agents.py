"""Measures the load of many nodes on one API server. Run one test at a time, by hand:

  tests/e2e/run.sh tests/cluster/measure_agents.py::test_measure -s       # about 12 minutes
  tests/e2e/run.sh tests/cluster/measure_agents.py::test_conditions -s    # about 6 minutes

AGENTS sets the number of nodes (500). UPSTREAM_GFD names a gpu-feature-discovery of NVIDIA's to compare with.
"""

import json
import os
import pathlib
import re
import subprocess
import time

from support.api.conditions import BOTH
from support.cluster.agent import CRD, CRDS, FEATURES
from support.cluster.api_server import ApiServer, server
from support.sim.node import BIN, Node, eventually

__all__ = ["server"]

AGENTS = int(os.environ.get("AGENTS", "500"))
UPSTREAM = os.environ.get("UPSTREAM_GFD", "")
IDLE_SECONDS = int(os.environ.get("IDLE_SECONDS", "300"))


def show(what: str, before: dict[str, float], after: dict[str, float], per: float) -> None:
    print(f"\n{what}:")
    for name in sorted(after):
        if (made := after[name] - before.get(name, 0)) > 0:
            print(f"  {name:32} {made / per:8.2f}")


def memory(process: subprocess.Popen) -> int:
    """KiB in memory."""
    text = pathlib.Path(f"/proc/{process.pid}/smaps_rollup").read_text()
    return int(re.search(r"Rss:\s+(\d+)", text)[1])


def start(server: ApiServer, count: int, command) -> list[subprocess.Popen]:
    """`command`: the program and its variables for a node."""
    processes = []
    for number in range(count):
        args, env = command(number)
        log = (server.dir / f"{number}.log").open("w")
        processes.append(subprocess.Popen(args, env=env, stdout=log, stderr=log))
    return processes


def stop(processes: list[subprocess.Popen]) -> None:
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(60)


def test_conditions(server):
    """One agent with both node conditions, beside a plugin, while the Node's status changes every second."""
    node = "/api/v1/nodes/n1"
    folder = server.dir / "agent"
    folder.mkdir()
    server.api("POST", "/api/v1/nodes", {"metadata": {"name": "n1"}})

    def keep_changing(seconds: int) -> dict[str, float]:
        """The requests since the server started, without those of this function."""
        nonlocal changes
        for _ in range(seconds):
            changes += 1
            server.api("PATCH", f"{node}/status", {"status": {"nodeInfo": {"bootID": str(changes)}}})
            time.sleep(1)
        counts = server.requests()
        return counts | {"PATCH nodes 200": counts.get("PATCH nodes 200", 0) - changes}

    changes = 0
    simulated = Node(server.dir / "simulated")
    simulated.dir.mkdir()
    at_start = server.requests()
    try:
        simulated.serve(env={"AGENT_DIR": str(folder)})
        agents = start(server, 1, lambda _: ([BIN / "ndp-kube", "agent", *BOTH], {
            "AGENT_DIR": str(folder), "NODE_NAME": "n1", "POD_NAME": "p", "NAMESPACE": "kube-system",
            "KUBECONFIG": str(server.kubeconfig)}))  # fmt: skip
        idle = keep_changing(20)
        show("requests at the start", at_start, idle, 1)
        show(f"requests in {IDLE_SECONDS} idle seconds", idle, keep_changing(IDLE_SECONDS), 1)
        assert [each["status"] for each in server.api("GET", node)["status"]["conditions"]] == ["True"] * 2
        stop(agents)
    finally:
        simulated.close()


def test_measure(server):
    server.api("POST", CRDS, CRD)
    eventually(lambda: server.names(FEATURES) == set(), "there are NodeFeature objects")
    for number in range(AGENTS):
        server.api("POST", "/api/v1/nodes", {"metadata": {"name": f"n{number}"}})
        container = {"name": "c", "image": "i"}
        server.api("POST", "/api/v1/namespaces/kube-system/pods",
                   {"metadata": {"name": f"p{number}"}, "spec": {"nodeName": f"n{number}", "containers": [container]}})

    def agent(number: int):
        folder = server.dir / f"agent{number}"
        folder.mkdir()
        gpus = [{"index": index, "uuid": f"GPU-{number}-{index}", "health": "Healthy"} for index in range(8)]
        labels = {f"nvidia.com/label-{index}": str(number) for index in range(40)}
        (folder / "node.json").write_text(json.dumps({"labels": labels, "gpus": gpus, "conditions": []}))
        return [BIN / "ndp-kube", "agent"], {
            "AGENT_DIR": str(folder), "NODE_NAME": f"n{number}", "POD_NAME": f"p{number}", "NAMESPACE": "kube-system",
            "KUBECONFIG": str(server.kubeconfig)}  # fmt: skip

    at_start = server.requests()
    began = time.monotonic()
    agents = start(server, AGENTS, agent)
    eventually(lambda: len(server.names(FEATURES)) == AGENTS, "all nodes have labels", 300)
    print(f"\n{AGENTS} nodes had their labels after {time.monotonic() - began:.0f} s")
    time.sleep(20)
    idle = server.requests()
    show("requests of each node at its start", at_start, idle, AGENTS)
    time.sleep(IDLE_SECONDS)
    show("requests per node and hour when idle", idle, server.requests(), AGENTS * IDLE_SECONDS / 3600)
    sizes = sorted(memory(each) for each in agents)
    print(f"\nKiB in memory: {sizes[0]} to {sizes[-1]}")

    began = time.monotonic()
    server.restart_api_server()
    print(f"\nthe API server was away for {time.monotonic() - began:.0f} s")
    last = 0.0
    for second in range(1, 91):
        time.sleep(1)
        total = sum(server.requests().values())
        if second % 10 == 0 or total - last > AGENTS / 10:
            print(f"  second {second}: {total:.0f} requests")
        last = total
    show("requests of each node after the restart", {}, server.requests(), AGENTS)
    stop(agents)

    if UPSTREAM:
        count = 10
        began_with = server.requests()
        upstream = start(server, count, lambda number: ([UPSTREAM], {
            "NODE_NAME": f"n{number}", "POD_NAME": f"p{number}", "NAMESPACE": "kube-system",
            "KUBECONFIG": str(server.kubeconfig), "GFD_USE_NODE_FEATURE_API": "true",
            "LD_LIBRARY_PATH": str(server.dir / "root/usr/lib/x86_64-linux-gnu")}))  # fmt: skip
        time.sleep(20)
        before = server.requests()
        show("NVIDIA's program: requests of each node at its start", began_with, before, count)
        time.sleep(IDLE_SECONDS)
        show("NVIDIA's program: requests per node and hour when idle", before, server.requests(),
             count * IDLE_SECONDS / 3600)
        stop(upstream)
