"""Measures how long pods take to start, with both APIs in one cluster. bench/pod-start.sh runs it.

PODS (50) start at once, and everything is repeated ROUNDS (3) times. It fails if a pod gets no GPU, never on a number.
docs/dev/performance.md explains the lines.
"""

import collections
import datetime
import json
import os
import pathlib
import re
import statistics
import time

from support.cluster.cluster import EVENTS, PODS
from support.cluster.dra import SLICES, remove_pods
from support.cluster.move import holder
from support.cluster.pods import PLUGIN, pid_of
from support.sim.node import GPU, eventually

COUNT = int(os.environ.get("PODS", "50"))
ROUNDS = int(os.environ.get("ROUNDS", "3"))
APIS = ["device-plugin", "dra"]
FIRST, ALL = "the first pod of a new node, s", f"{COUNT} pods: all run, s"
WANTED = {FIRST: "+3 s", ALL: "1.2 x"}
# Kubernetes gives this volume to ordinary pods. The kubelet mounts it before it prepares a claim.
TOKEN = {"name": "token", "projected": {"sources": [
    {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}}, {"configMap": {"name": "kube-root-ca.crt"}},
    {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}]}}
# After these events, the kubelet tries again later.
RETRIES = {"no relationship found": "the API server refused the claim", "is not registered": "ndp was not registered",
           "unresolvable CDI": "containerd had not read the CDI file"}


def processor_seconds(*pids):
    stats = [pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(each[11]) + int(each[12]) for each in stats) / os.sysconf("SC_CLK_TCK")


def create(cluster):
    """Returns the pod's name, and the time before its creation."""
    now = time.time()
    container = holder(9999) | {"volumeMounts": [
        {"name": "token", "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount", "readOnly": True}]}
    return cluster.pod("gpu", containers=[container], volumes=[TOKEN], serviceAccountName="user").name, now


def seconds_to_start(created):
    """By the name of the pod. The runtime notes when a container logs its GPU, so no poll has to be quick."""

    def started(name):
        (log,) = [*pathlib.Path("/var/log/pods").glob(f"default_{name}_*/main/*.log")] or [None]
        return log and log.read_text().split()

    seconds = {}
    for name, since in created.items():
        stamp, _, _, gpu = eventually(lambda name=name: started(name), f"pod {name} runs", 600, pause=0.1)
        assert re.fullmatch(r"/dev/nvidia\d+", gpu), f"pod {name} has no GPU"
        seconds[name] = datetime.datetime.fromisoformat(stamp).timestamp() - since
    return seconds


def retried(cluster, names):
    """The pods, by cause."""
    found = {cause: set() for cause in [*RETRIES.values(), "another cause"]}
    for event in cluster.list(EVENTS):
        name = event["involvedObject"].get("name")
        if name in names and event["reason"].startswith("Failed") and event["reason"] != "FailedScheduling":
            causes = [cause for words, cause in RETRIES.items() if words in event["message"]]
            found[causes[0] if causes else "another cause"].add(name)
    return found


def cost_of_cdi_files(cluster, files):
    """The processor time that containerd takes if the files come one by one, without any pod."""

    def at_rest():
        before = processor_seconds(cluster.containerd.pid)
        time.sleep(1)
        return processor_seconds(cluster.containerd.pid) - before < 0.025

    eventually(at_rest, "containerd is at rest", 600)
    start = processor_seconds(cluster.containerd.pid)
    for file, content in files.items():
        file.with_name(".new").write_bytes(content)
        file.with_name(".new").rename(file)
        time.sleep(0.2)
    eventually(at_rest, "containerd has read the files", 600)
    used = processor_seconds(cluster.containerd.pid) - start
    for file in files:
        file.unlink()
    return used


def measure(cluster, api):
    shared = {"version": "v1", "sharing": {"timeSlicing": {"resources": [
        {"name": GPU, "replicas": max(2, COUNT // 16 + 1)}]}}}
    cluster.label_node({"feature.node.kubernetes.io/pci-10de.present": None})
    cluster.deploy("install", "devicePlugin.env.HOST_ROOT=/driver-root", f"api={api}",
                   configs={"default": json.dumps(shared)})
    # As in a scale-up: the pod waits, and then the node gets the plugin.
    name, since = create(cluster)
    cluster.label_node({"nvidia.com/gpu.present": "true"})
    results = {FIRST: seconds_to_start({name: since})[name],
               "  retries of that pod": sum(map(len, retried(cluster, {name}).values()))}
    remove_pods(cluster)
    assert bool(cluster.list(SLICES)) == (api == "dra")
    time.sleep(5)  # until all are at rest

    programs = {"ndp": [pid_of(cluster, PLUGIN), pid_of(cluster, "agent")], "containerd": [cluster.containerd.pid],
                "the kubelet": [cluster.kubelet.pid],
                "the control plane": [each.pid for each in [cluster.api_server, *cluster.controllers]]}
    before = {name: processor_seconds(*pids) for name, pids in programs.items()}
    seconds = seconds_to_start(dict(create(cluster) for _ in range(COUNT)))
    used = {name: processor_seconds(*pids) - before[name] for name, pids in programs.items()}
    retries = retried(cluster, set(seconds))
    at_once = [value for name, value in seconds.items() if not any(name in pods for pods in retries.values())]
    results |= {f"{COUNT} pods: half run, s": statistics.median(seconds.values()), ALL: max(seconds.values()),
                f"{COUNT} pods: all without a retry run, s": max(at_once, default=0)}
    results |= {f"  retried: {cause}": len(pods) for cause, pods in retries.items()}
    results |= {f"  processor time of {name}, s": value for name, value in used.items()}
    files = {file: file.read_bytes() for file in pathlib.Path("/var/run/cdi").glob("*claim*")}
    results["  CDI files of claims, KiB"] = sum(map(len, files.values())) / 1024
    assert len(cluster.names(PODS)) == COUNT
    remove_pods(cluster)
    cluster.clean()
    results["  containerd, only to read these files, s"] = cost_of_cdi_files(cluster, files)
    cluster.reset_node()
    return results


def test_measure(cluster):
    cluster.api("POST", "/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "user"}})
    rounds = collections.defaultdict(list)
    for number in range(ROUNDS):
        for api in APIS[::-1] if number % 2 else APIS:
            load = os.getloadavg()[0]
            rounds[api].append(measure(cluster, api))
            print(f"\nround {number + 1}, {api}, load {load:.1f} before: "
                  + ", ".join(f"{what} {rounds[api][-1][what]:.1f}" for what in WANTED), flush=True)
    print(f"\n{f'median of {ROUNDS}':52}{'want':8}{APIS[0]:>14}{APIS[1]:>8}{'more':>8}{'ratio':>8}")
    for what in rounds["dra"][0]:
        plugin, dra = (statistics.median(each[what] for each in rounds[api]) for api in APIS)
        ratio = f"{dra / plugin:8.2f}" if plugin else ""
        print(f"{what:52}{WANTED.get(what, '-'):8}{plugin:14.1f}{dra:8.1f}{dra - plugin:8.1f}{ratio}")
