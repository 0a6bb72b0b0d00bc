"""Two pods on one GPU show their own figures. Their processes and cgroups are real, and the driver is simulated."""

import json
import os
import re
import subprocess
import urllib.request

import pytest

from support.cluster.cluster import OURS, PODS
from support.containers.node import Pod, main_container
from support.shipped.prometheus import check_queries, panels
from support.sim.node import BIN, GPU, LIMIT_S, eventually
from support.sim.use import MIB, time_sliced

CLAIMS = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims"
CONFIG = {"version": "v1", "devices": {"include": [{"index": 0}]}, "health": {"polling": {"interval": "1s"}}}


def metrics_at(address):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{address}/metrics", timeout=LIMIT_S) as answer:
        return answer.read().decode()


def plugin_metrics(cluster):
    (plugin,) = cluster.plugin_pods(OURS)
    return metrics_at(f"{plugin['status']['podIP']}:9440")


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_two_pods_on_one_gpu(cluster, api):
    def top():
        done = subprocess.run([BIN / "kubectl-ndp", "top", "-o", "json"], capture_output=True, text=True, check=False,
                              env=os.environ | {"KUBECONFIG": str(cluster.kubeconfig)}, timeout=LIMIT_S)
        return {pod["name"]: pod["use"] for pod in json.loads(done.stdout)["pods"]}

    def memory():
        return {line.split('"')[-2]: float(line.split()[-1]) / MIB for line in plugin_metrics(cluster).splitlines()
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


@pytest.fixture(params=["1.37", "1.34"])
def with_log_metrics(cluster, request):
    cluster.kubelet_args = ("--local-storage-capacity-isolation=true",)  # its default
    cluster.reset_node(request.param)
    yield
    cluster.kubelet_args = ()
    cluster.clean()
    cluster.reset_node()


@pytest.mark.usefixtures("with_log_metrics")
def test_the_dashboard_names_two_static_pods(cluster, tmp_path):
    """The metrics of ndp and the kubelet are real. Those of kube-state-metrics are made from the mirror pods."""

    def samples(name, metrics):
        return {f'{name}{{node="node",{labels}}}': "1" for labels in re.findall(rf"(?m)^{name}{{(.*)}} ", metrics)}

    def scrape():
        gpus = samples("ndp_gpu_pods", plugin_metrics(cluster))
        logs = samples("kubelet_container_log_filesystem_used_bytes",
                       metrics_at(f"127.0.0.1:{cluster.kubelet_ports['readOnlyPort']}"))
        mirrors = {f'kube_pod_info{{node="node",uid="{each["uid"]}",namespace="default",pod="{each["name"]}",'
                   f'created_by_kind="{each["ownerReferences"][0]["kind"]}"}}': "1"
                   for each in [pod["metadata"] for pod in cluster.list(PODS)]}
        has_logs = all(any(f'pod="{pod.full_name}"' in series for series in logs) for pod in pods)
        return len(gpus) == len(mirrors) == 2 and has_logs and gpus | logs | mirrors

    cluster.deploy("install")
    cluster.rolled_out()
    spec = {"hostNetwork": True, "terminationGracePeriodSeconds": 1, "containers": [main_container({GPU: 1})]}
    pods = [Pod(cluster, name, spec) for name in ("train", "serve")]
    try:
        series = eventually(scrape, "all three sources have both pods", 180, pause=0.5)
    finally:
        for pod in pods:
            pod.remove()
    rows = panels()["Use by pod"]["targets"][0]["expr"].replace("$node", ".*")
    check_queries(tmp_path, series, "0m", {
        f"count({rows}) == bool 2": "{}",
        **{f'count(({rows}) and on (used_by) label_replace(vector(1), "used_by", "default/{pod.full_name}", "", ""))':
           "{}" for pod in pods}})
