"""Two pods on one GPU show their own figures. Their processes and cgroups are real, and the driver is simulated."""

import json
import os
import subprocess
import urllib.request

import pytest

from support.cluster.cluster import OURS, PODS
from support.sim.node import BIN, GPU, LIMIT_S, eventually
from support.sim.use import MIB, time_sliced

CLAIMS = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims"
CONFIG = {"version": "v1", "devices": {"include": [{"index": 0}]}, "health": {"polling": {"interval": "1s"}}}


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_two_pods_on_one_gpu(cluster, api):
    def top():
        done = subprocess.run([BIN / "kubectl-ndp", "top", "-o", "json"], capture_output=True, text=True, check=False,
                              env=os.environ | {"KUBECONFIG": str(cluster.kubeconfig)}, timeout=LIMIT_S)
        return {pod["name"]: pod["use"] for pod in json.loads(done.stdout)["pods"]}

    def memory():
        (plugin,) = cluster.plugin_pods(OURS)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{plugin['status']['podIP']}:9440/metrics", timeout=LIMIT_S) as answer:
            return {line.split('"')[-2]: float(line.split()[-1]) / MIB for line in answer.read().decode().splitlines()
                    if line.startswith("ndp_pod_gpu_memory_used_bytes")}

    pids, expected = [], {}
    try:
        cluster.deploy("install", f"api={api}", "devicePlugin.podMetrics=true",
                       configs={"default": json.dumps(CONFIG | time_sliced(2))})
        cluster.rolled_out(gpus=0 if api == "dra" else 2)
        # Their qualities of service differ, and so do the paths of their cgroups.
        pods = [cluster.pod("light", {GPU: 1}), cluster.pod("heavy", {GPU: 1, "memory": "200Mi"})]
        for pod, (mib, load) in zip(pods, [(512, 5), (3072, 60)], strict=True):
            pids.append(pod.running().view().pid)
            cluster.sim(f"process --gpu 0 --pid {pids[-1]} --memory-used {mib} --load {load}")
            expected[pod.name] = {"memoryUsedMiB": mib, "loadPercent": load}
        eventually(lambda: memory() == {pod.uid(): expected[pod.name]["memoryUsedMiB"] for pod in pods},
                   "the metrics have each pod", 180, pause=0.1)
        eventually(lambda: top() == expected, "top has each pod", pause=0.1)
    except BaseException:
        print(cluster.plugin_logs(), cluster.warnings(), sep="\n")
        raise
    finally:
        for pid in pids:
            cluster.sim(f"process --gpu 0 --pid {pid} --remove")
        cluster.api("DELETE", PODS)
        eventually(lambda: not cluster.names(PODS) and not cluster.names(CLAIMS), "pods and claims are gone", 180)
        cluster.clean()
        cluster.reset_node()
