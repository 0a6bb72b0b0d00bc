"""What the anti-affinity of ndp's pods costs the real scheduler. The nodes have no kubelets.

    tests/e2e/run.sh tests/cluster/measure_anti_affinity.py -s
"""

import concurrent.futures
import os
import pathlib
import signal
import statistics
import time

from support.cluster.api_server import server
from support.sim.node import eventually

__all__ = ["server"]

NODES, PODS, ROUNDS = (int(os.environ.get(name, default)) for name, default in
                       [("NODES", "3000"), ("PODS", "500"), ("ROUNDS", "3")])
OF_NDP, ORDINARY = "/api/v1/namespaces/kube-system/pods", "/api/v1/namespaces/default/pods"
LABELS = {"app.kubernetes.io/name": "nvidia-device-plugin", "app.kubernetes.io/instance": "nvidia-device-plugin"}
# No node has this label, so the term excludes none.
TERM = {"topologyKey": "nvidia.com/ndp.full", "labelSelector": {"matchLabels": LABELS}}
CONTAINERS = [{"name": "main", "image": "none", "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}}}]
SCHEDULERS = {"default limit of 50 requests a second": [],
              "no limit": ["--kube-api-qps=10000", "--kube-api-burst=10000"]}


def create(server, path, objects):
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda each: server.api("POST", path, each), objects))


def processor_seconds(process):
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def schedule(server, scheduler, count):
    """The seconds until so many waiting pods have a node, and the scheduler's processor time."""
    scheduler.send_signal(signal.SIGSTOP)
    create(server, ORDINARY, ({"metadata": {"generateName": "pod-"}, "spec": {"containers": CONTAINERS}}
                              for _ in range(count)))
    begun, used = time.monotonic(), processor_seconds(scheduler)
    scheduler.send_signal(signal.SIGCONT)
    eventually(lambda: not server.list(f"{ORDINARY}?fieldSelector=spec.nodeName=&limit=1"), "all pods have a node",
               300, pause=0.1)
    taken = time.monotonic() - begun, processor_seconds(scheduler) - used
    server.api("DELETE", f"{ORDINARY}?gracePeriodSeconds=0")
    return taken


def test_ordinary_pods(server):
    room = {"cpu": "64", "memory": "512Gi", "pods": "110"}
    create(server, "/api/v1/nodes", ({"metadata": {"name": f"n{n}", "labels": {"kubernetes.io/hostname": f"n{n}"}},
                                      "status": {"capacity": room, "allocatable": room}} for n in range(NODES)))
    for terms in [], [TERM]:
        affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}} if terms else None
        create(server, OF_NDP, ({"metadata": {"name": f"ndp-{n}", "labels": LABELS},
                                 "spec": {"nodeName": f"n{n}", "affinity": affinity, "containers": CONTAINERS}}
                                for n in range(NODES)))
        for name, flags in SCHEDULERS.items():
            scheduler = server._spawn_control("kube-scheduler", f"--kubeconfig={server.kubeconfig}",
                                              "--leader-elect=false", *flags)
            schedule(server, scheduler, 20)  # until its caches are filled
            seconds, used = zip(*(schedule(server, scheduler, PODS) for _ in range(ROUNDS)), strict=True)
            print(f"\n{'with' if terms else 'without'} the term, {name}: median {statistics.median(seconds):.2f} s "
                  f"({min(seconds):.2f} to {max(seconds):.2f}), {statistics.median(used):.2f} s of processor time")
            scheduler.terminate()
            scheduler.wait(60)
        names = server.names(OF_NDP)
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda each: server.api("DELETE", f"{OF_NDP}/{each}?gracePeriodSeconds=0"), names))
