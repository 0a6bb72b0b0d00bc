"""Measures how many GPU pods survive a reboot if ndp starts before the kubelet. Run it by hand, on a busy machine:

  tests/e2e/run.sh tests/cluster/measure_reboots.py -s

REBOOTS sets the number for each of the two kubelets (25).
"""

import contextlib
import os

import pytest

from support.cluster.boot import start_ndp, until_listed
from support.cluster.cluster import PODS, Cluster, ClusterPod
from support.cluster.pods import uuids_in
from support.sim.node import GPU, Plugin

REBOOTS = int(os.environ.get("REBOOTS", "25"))
PODS_ON_NODE = 3
NICE = -10  # as in the systemd unit


def set_priority(plugin: Plugin) -> None:
    for thread in os.listdir(f"/proc/{plugin.process.pid}/task"):
        with contextlib.suppress(ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, int(thread), NICE)


@pytest.mark.parametrize("cluster", ["1.37", "1.34"], indirect=True)
def test_share_of_surviving_pods(cluster: Cluster) -> None:
    until_listed(cluster, start_ndp(cluster))
    pods: list[ClusterPod] = []
    survived = 0
    for done in range(1, REBOOTS + 1):
        pods += [cluster.pod("gpu", {GPU: 1}) for _ in range(PODS_ON_NODE - len(pods))]
        before = [(pod, pod.reported_container(), uuids_in(cluster, pod)) for pod in pods]
        with cluster.powered_off():
            cluster.sim("boot")
            set_priority(start_ndp(cluster))
        for pod, container, gpus in before:
            if pod.survives(container):
                assert uuids_in(cluster, pod) == gpus
                continue
            print(cluster.api("GET", f"{PODS}/{pod.name}")["status"]["message"])
            pod.remove(wait=False)
            pods.remove(pod)
        survived += len(pods)
        print(f"kubelet {cluster.kubelet_version}, {done} reboots: {survived} of {done * PODS_ON_NODE} pods survived; "
              f"load {os.getloadavg()[0]:.1f}", flush=True)
    for plugin in cluster.plugins:
        plugin.stop()
