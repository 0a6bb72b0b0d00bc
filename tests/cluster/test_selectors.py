"""`kubectl ndp -l` with the label selectors of a real API server."""

import contextlib
import json

import pytest

from support.cluster.kubectl import until_printed
from support.sim.node import GPU

NODES, PODS, DRA = "/api/v1/nodes", "/api/v1/namespaces/default/pods", "/apis/resource.k8s.io/v1"
DRIVER = "gpu.nvidia.com"


@pytest.fixture
def pools(cluster):
    """Nodes without a kubelet: `node-a` and `node-b` use the device plugin, and `node-dra` uses DRA."""
    with contextlib.ExitStack() as undo:
        def create(path, name, labels=None, status=None, **spec):
            made = cluster.api("POST", path, {"metadata": {"name": name, "labels": labels}, "spec": spec})
            undo.callback(cluster.api, "DELETE", f"{path}/{name}?gracePeriodSeconds=0")
            if status:
                cluster.api("PATCH", f"{path}/{name}/status", {"status": status})
            return made

        def create_pod(pool, gpus, **spec):
            container = {"name": "c", "image": "none", "resources": {"limits": {GPU: gpus} if gpus else {}}}
            return create(PODS, f"on-{pool}", nodeName=f"node-{pool}", containers=[container], **spec)

        for pool, gpus in ("a", 4), ("b", 4), ("dra", 0):
            create(NODES, f"node-{pool}", {"example.com/pool": pool, "nvidia.com/gpu.present": "true"}, status={
                "capacity": {GPU: gpus}, "allocatable": {GPU: gpus},
                "conditions": [{"type": "Ready", "status": "True"}]})
        create_pod("a", 3)
        create_pod("b", 2)
        user = create_pod("dra", 0, resourceClaims=[{"name": "gpu", "resourceClaimName": "selected"}])["metadata"]
        create(f"{DRA}/resourceslices", "selected", driver=DRIVER, nodeName="node-dra",
               pool={"name": "node-dra", "generation": 1, "resourceSliceCount": 1}, devices=[{"name": "gpu-0"}])
        result = {"request": "gpu", "driver": DRIVER, "pool": "node-dra", "device": "gpu-0"}
        create(f"{DRA}/namespaces/default/resourceclaims", "selected",
               devices={"requests": [{"name": "gpu", "exactly": {"deviceClassName": DRIVER}}]},
               status={"allocation": {"devices": {"results": [result]}},
                       "reservedFor": [{"resource": "pods", "name": user["name"], "uid": user["uid"]}]})
        yield cluster


@pytest.mark.ci_feature
def test_a_selector_limits_the_overview_and_top(pools):
    def listed(key, *args):
        return json.loads(until_printed(pools, key, *args, "-o", "json"))[key]

    def nodes(selector):
        return {node["name"]: (node["api"], node["used"]) for node in listed("nodes", "-l", selector)}

    assert nodes("example.com/pool=a") == {"node-a": ("device-plugin", 3)}
    assert nodes("example.com/pool in (b, dra)") == {"node-b": ("device-plugin", 2), "node-dra": ("dra", 1)}
    assert set(nodes("example.com/pool,example.com/pool!=dra")) == {"node-a", "node-b"}
    assert [pod["name"] for pod in listed("pods", "--selector=example.com/pool=b", "top")] == ["on-b"]
    assert "on-b" not in until_printed(pools, "default/on-a", "top", "-l", "example.com/pool notin (b)")
    for command in [], ["top"]:
        until_printed(pools, 'no GPU node matches "example.com/pool=c"', *command, "-l", "example.com/pool=c")
        until_printed(pools, "cannot read the nodes: 400 Bad Request", *command, "-l", "pool in a")
