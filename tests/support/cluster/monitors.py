"""DaemonSets that have all GPUs open, on a node whose GPUs ndp can reset."""

import shutil
import subprocess

import pytest

from support.cluster.cluster import DAEMONSETS, NODE, OURS
from support.cluster.dra import DRA, devices
from support.containers.node import main_container
from support.manual import example
from support.sim.monitor import monitor_command
from support.sim.node import BIN, eventually

LABEL, OWN, PAUSED = "nvidia.com/gpu.deploy.dcgm-exporter", "nvidia.com/ndp.pause-monitors", "paused-for-ndp"
MONITORS = {"dcgm-exporter": {"nodeSelector": {LABEL: "true"}}, "other": example("pause-monitors/affinity.yaml")[0]}
TEMPLATES = f"{DRA}/namespaces/kube-system/resourceclaimtemplates"


def labels(cluster):
    return cluster.api("GET", NODE)["metadata"]["labels"]


def until_paused(cluster, paused=True):
    wanted = [PAUSED, PAUSED] if paused else ["true", None]
    eventually(lambda: [labels(cluster).get(name) for name in (LABEL, OWN)] == wanted, f"labels: {wanted}", 180, 0.1)


def monitor_pods(cluster):
    return {pod["metadata"]["uid"] for name in MONITORS for pod in cluster.plugin_pods(name)}


def until_monitoring(cluster, old=frozenset()):
    until_paused(cluster, False)
    eventually(lambda: len(pods := monitor_pods(cluster)) == 2 and not pods & old, "their pods are new", 180, 0.1)
    for name in MONITORS:
        cluster.until_logged(name, "main", "holding")


def monitor_spec(cluster, name, pid=40):
    """Of a pod that has all GPUs open."""
    root = cluster.dir / "root"
    container = main_container({}, command=monitor_command(root, pid, name),
                               volumeMounts=[{"name": "root", "mountPath": str(root)}])
    return {"hostNetwork": True, "automountServiceAccountToken": False, "containers": [container],
            # Process 1 would ignore an early SIGTERM, and SIGKILL leaves it in the simulated /proc.
            "shareProcessNamespace": True, "volumes": [{"name": "root", "hostPath": {"path": str(root)}}]}


def start_monitors(cluster, api):
    for pid, (name, placement) in enumerate(MONITORS.items(), 40):
        spec = monitor_spec(cluster, name, pid) | {"serviceAccountName": f"{OURS}-service-account", **placement}
        if api == "dra" and name == "other":
            cluster.api("PATCH", "/api/v1/namespaces/kube-system",
                        {"metadata": {"labels": {"resource.kubernetes.io/admin-access": "true"}}})
            template, pod = example("monitor/pod.yaml")
            cluster.api("POST", TEMPLATES, template)
            spec["resourceClaims"] = pod["spec"]["resourceClaims"]
            spec["containers"][0]["resources"] = pod["spec"]["containers"][0]["resources"]
        cluster.api("POST", DAEMONSETS, {"metadata": {"name": name}, "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": spec}}})
    until_monitoring(cluster)


@pytest.fixture(scope="module")
def changeable(machine):
    """The pod can change the simulated GPUs through its read-only mount, and can run nvidia-smi."""
    root = machine.dir / "root"
    mounts = [root / name for name in [".ndp-sim", "dev", "proc"]]
    for path in mounts:
        subprocess.run(["mount", "--bind", path, path], check=True)
    shutil.copy(BIN / "ndp-sim", root)
    (root / "machine").mkdir()
    (root / "machine/root").symlink_to("..")
    script = root / "usr/local/bin/nvidia-smi"
    script.parent.mkdir(parents=True, exist_ok=True)
    script.write_text('#!/bin/sh\nexec /driver-root/ndp-sim nvidia-smi /driver-root/machine "$@"\n')
    script.chmod(0o755)
    layouts = ("version: v1\nmig-configs:\n  whole: [{devices: all, mig-enabled: false}]\n"
               "  halves: [{devices: [14, 15], mig-enabled: true, mig-devices: {3g.40gb: 2}}]\n")
    machine.api("POST", "/api/v1/namespaces/kube-system/configmaps",
                {"metadata": {"name": "layouts"}, "data": {"config.yaml": layouts}})
    yield machine
    machine.api("DELETE", "/api/v1/namespaces/kube-system/configmaps/layouts")
    shutil.rmtree(root / "machine")
    subprocess.run(["umount", "--lazy", *mounts], check=True)


def offered(cluster):
    return cluster.offered_gpus() + sum("taints" not in each for each in devices(cluster).values())


def remove_monitors(cluster):
    # Their claims can end only while ndp runs.
    for name in cluster.names(DAEMONSETS) & set(MONITORS):
        cluster.api("DELETE", f"{DAEMONSETS}/{name}")
        cluster.removed(name)
    cluster.api("DELETE", TEMPLATES)
