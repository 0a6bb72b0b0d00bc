"""Tries requests with the token of one of ndp's pods."""

import json
import urllib.error
import urllib.request

import pytest

from support.cluster.cluster import OURS
from support.cluster.dra import SLICE, SLICES
from support.containers.node import KUBELET_ROOT
from support.sim.node import eventually

OTHER = "/api/v1/nodes/other"
OWNER = {"apiVersion": "v1", "kind": "Node", "name": "gone", "uid": "gone"}


def check_rights_to_slices(dra):
    agent = as_pod_of(dra, OURS)

    def slice_of(name="node-gpu.nvidia.com-01", pool="node", metadata=None, **spec):
        return {"metadata": {"name": name} | (metadata or {}), "spec": {
            "driver": "gpu.nvidia.com", "nodeName": "node",
            "pool": {"name": pool, "generation": 0, "resourceSliceCount": 1}} | spec}

    assert agent("POST", SLICES, slice_of()) == agent("DELETE", SLICE) == "allowed"
    assert agent("PUT", SLICE, dra.api("GET", SLICE)) == "allowed"
    for forged, says in [
        (slice_of(nodeName="other"), "only for the node"),
        (slice_of(nodeName=None, allNodes=True), "only for the node"),
        (slice_of(driver="net.example.com"), "only as the driver"),
        (slice_of(pool="other"), "the pool of a ResourceSlice"),
        (slice_of("other-gpu.nvidia.com-00"), "must be named after its node"),
        (slice_of("node2-gpu.nvidia.com-00"), "must be named after its node"),
        (slice_of(metadata={"ownerReferences": [OWNER]}), "only its node can own"),
        (slice_of(metadata={"finalizers": ["a.b/c"]}), "cannot add finalizers"),
    ]:
        assert says in agent("POST", SLICES, forged), forged
    for foreign, says in [(slice_of("foreign", "other", nodeName="other"), "only for the node"),
                          (slice_of("foreign", driver="net.example.com"), "only as the driver")]:
        stored = dra.api("POST", SLICES, foreign)
        try:
            assert says in agent("PUT", f"{SLICES}/foreign", stored)
            assert says in agent("DELETE", f"{SLICES}/foreign")
        finally:
            dra.api("DELETE", f"{SLICES}/foreign")
    assert "forbidden" in agent("DELETE", SLICES)
    assert "forbidden" in agent("DELETE", SLICES, None, {"Impersonate-User": "system:node:node"})

    # A token that belongs to no pod has no node.
    account = f"/api/v1/namespaces/kube-system/serviceaccounts/{OURS}-service-account"
    token = dra.api("POST", f"{account}/token", {"spec": {}})["status"]["token"]
    with pytest.raises(urllib.error.HTTPError) as refused:
        dra.api("POST", f"{SLICES}?dryRun=All", slice_of(nodeName=None, allNodes=True), token)
    assert "only for the node" in json.load(refused.value)["message"]


def as_pod_of(cluster, daemonset):
    """A function that tries a request with the pod's token, and returns "allowed" or the refusal."""
    eventually(lambda: len(cluster.plugin_pods(daemonset)) == 1, "there is one pod")
    uid = cluster.plugin_pods(daemonset)[0]["metadata"]["uid"]
    token = (KUBELET_ROOT / "pods" / uid / "volumes/kubernetes.io~projected/api-access/token").read_text()
    return with_token(cluster, token)


def with_token(cluster, token):
    def attempt(method, path, body=None, headers=None):
        try:
            cluster.api(method, path if method == "GET" else f"{path}?dryRun=All", body, token, headers)
        except urllib.error.HTTPError as refused:
            return json.load(refused)["message"]
        return "allowed"

    return attempt
