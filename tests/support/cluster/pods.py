"""What has become of a pod: its node, events, processes and GPUs."""

import pathlib

from support.cluster.cluster import EVENTS, OURS, PODS
from support.sim.node import eventually

PLUGIN = "nvidia-device-plugin-ctr"


def events(cluster, reason):
    """The pod's name and the message of each.

    A busy API server can refuse the kubelet the claim of a new pod. That happens before the kubelet calls ndp.
    """
    return [(each["involvedObject"].get("name"), each["message"]) for each in cluster.list(EVENTS)
            if each["reason"] == reason and "fetch ResourceClaim" not in each["message"]]


def event_of(cluster, pod, reason):
    return eventually(lambda: dict(events(cluster, reason))[pod.name], f"pod {pod.name} has the event {reason}", 180,
                      pause=0.1)


def failure_of(cluster, pod):
    return eventually(lambda: cluster.api("GET", f"{PODS}/{pod.name}")["status"]["reason"], "it is rejected", 180)


def node_of(cluster, pod):
    return cluster.api("GET", f"{PODS}/{pod.name}")["spec"].get("nodeName")


def uuids_in(cluster, pod):
    """The GPUs that its container can open."""
    nodes = pod.view().nodes
    return {gpu["uuid"] for gpu in cluster.gpus() if nodes.get(f"/dev/nvidia{gpu['minor']}") == (195, gpu["minor"])}


def pid_of(cluster, container):
    (pod,) = cluster.plugin_pods(OURS)
    (status,) = [each for each in pod["status"]["containerStatuses"] if each["name"] == container]
    state = pathlib.Path("/run/containerd/io.containerd.runtime.v2.task/k8s.io")
    return int((state / status["containerID"].removeprefix("containerd://") / "init.pid").read_text())
