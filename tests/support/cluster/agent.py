"""What the agent reads and writes in the cluster: the node's choice of config, its features and its events."""

import contextlib
from collections.abc import Iterator
from typing import Any

from support.cluster.cluster import NODE, OURS, Cluster
from support.sim.node import eventually

CHOICE = "nvidia.com/device-plugin.config"
REPLICAS = "sharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: %d}]}}"
CONFIGS = {"default": "version: v1", "shared": REPLICAS % 4}
# As much of Node Feature Discovery as the agent needs: the kind of object that it reads labels from.
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
CRD = {
    "metadata": {"name": "nodefeatures.nfd.k8s-sigs.io"},
    "spec": {
        "group": "nfd.k8s-sigs.io", "scope": "Namespaced",
        "names": {"kind": "NodeFeature", "plural": "nodefeatures"},
        "versions": [{"name": "v1alpha1", "served": True, "storage": True, "schema": {
            "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}],
    },
}  # fmt: skip
FEATURES = "/apis/nfd.k8s-sigs.io/v1alpha1/namespaces/kube-system/nodefeatures"
FEATURE = f"{FEATURES}/nvidia-features-for-node"


def choose(cluster: Cluster, config: str | None) -> None:
    cluster.label_node({CHOICE: config})


def offers(cluster: Cluster, gpus: int) -> None:
    eventually(lambda: cluster.offered_gpus() == gpus, f"the node offers {gpus} GPUs")


def plugin_pod(cluster: Cluster) -> dict[str, Any]:
    (pod,) = cluster.plugin_pods(OURS)
    return pod


@contextlib.contextmanager
def without_a_restart(cluster: Cluster) -> Iterator[None]:
    def containers() -> set[str]:
        return {each["containerID"] for each in plugin_pod(cluster)["status"]["containerStatuses"]}

    before = containers()
    yield
    assert containers() == before


def sync_volumes(cluster: Cluster) -> None:
    """The kubelet updates a pod's files at each change of the pod, or else once a minute."""
    name = plugin_pod(cluster)["metadata"]["name"]
    cluster.api("PATCH", f"/api/v1/namespaces/kube-system/pods/{name}",
                {"metadata": {"annotations": {"tests/sync": str(cluster.made)}}})
    cluster.made += 1


def until_event(cluster: Cluster, kind: str, uids: set[str], *words: str) -> None:
    """Waits for an event that `kubectl describe` shows of the object."""

    def happened() -> bool:
        return any(event["involvedObject"].get("kind") == kind and event["involvedObject"].get("uid") in uids
                   and all(word in f"{event['reason']}: {event['message']}" for word in words)
                   for event in cluster.list("/api/v1/events"))

    eventually(happened, f"an event of the {kind} says {words}")


def until_node_event(cluster: Cluster, *words: str) -> None:
    until_event(cluster, "Node", {cluster.name, cluster.api("GET", NODE)["metadata"]["uid"]}, *words)
