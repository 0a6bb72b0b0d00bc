"""The scheduler packs claims by memory and spreads time-sliced pods, and NVIDIA's hook passes on each limit."""

import json
import re

import pytest

from support.cluster.admin import reader
from support.cluster.cluster import EVENTS, OURS
from support.cluster.dra import CLAIMS, VALUES, devices, make_claim, pod_with, remove_pods, request_of
from support.cluster.dra_guide import GUIDE, run_sample, start_example
from support.cluster.pods import uuids_in
from support.containers.limit_hook import hook
from support.containers.node import main_container
from support.manual import example
from support.sim.node import GPU, eventually

__all__ = ["hook", "reader"]

OF_EXAMPLE = [f"dra.{key}={value}" for key, value in example("memory-share/values.yaml")[0]["dra"].items()]
SLICED = "nvidia.com/gpu.shared"
# Three GPUs are shared by memory, and two by time-slicing.
CONFIG = {
    "version": "v1",
    "devices": {"include": [{"index": index} for index in range(5)]},
    "sharing": {"timeSlicing": {"renameByDefault": True, "resources": [
        {"name": GPU, "devices": [3, 4], "replicas": 3, "memoryLimit": "2Gi"}]}},
}


@pytest.fixture
def node(cluster):
    """For `hook`."""
    return cluster


@pytest.fixture
def shares(cluster, hook, request):
    def ready():
        found = devices(cluster).values()
        return len(found) == 5 and all("nvlinkGroup" in each["attributes"] and "taints" not in each for each in found)

    try:
        cluster.deploy("install", *VALUES, *OF_EXAMPLE, "devicePlugin.env.ENABLE_RESOURCE_NAMING=true",
                       f"cdi.nvidiaHookPath={hook}", configs={"default": json.dumps(CONFIG)})
        cluster.rolled_out(gpus=0)
        eventually(ready, "the GPUs are published", 180)
        yield cluster
    finally:
        if getattr(request.node, "failed", False):
            print(cluster.plugin_logs(), "---- events", cluster.warnings(), sep="\n")
        remove_pods(cluster)
        cluster.clean()
        cluster.reset_node()
        (cluster.root / ".ndp-sim/memory-limits").unlink(missing_ok=True)


def claim_memory(cluster, name, amount):
    make_claim(cluster, name, request_of(deviceClassName="gpu-memory.ndp.nvidia.com",
                                         capacity={"requests": {"memory": amount}}))


def limits_of(cluster, pod):
    """The GiB that the driver has last got for the pod's present container, by GPU."""
    (cgroup,) = re.findall(r"^0::(.*)$", (pod.view().proc / "cgroup").read_text(), re.MULTILINE)
    lines = [line.split() for line in (cluster.root / ".ndp-sim/memory-limits").read_text().splitlines()]
    return {gpu: int(hard) / (1 << 30) for gpu, _, hard, path in lines if path == f"/sys/fs/cgroup{cgroup}"}


@pytest.mark.ci_feature
def test_claims_share_gpus_and_the_driver_gets_each_amount_also_after_a_reboot(shares):
    gpus = [shares.uuid(index) for index in range(5)]
    notebook = start_example(shares, "memory-share").running()
    assert limits_of(shares, notebook) == {gpus[0]: 10}
    run_sample(shares, "ndp top")
    remove_pods(shares)

    expected = {}
    for gib, gpu in (50, 0), (20, 0), (5, 0), (10, 1):
        claim_memory(shares, f"c{gib}", f"{gib}Gi")
        expected[pod_with(shares, f"c{gib}").running()] = {gpus[gpu]: gib}
    expected[shares.pod("whole", {GPU: 1}).running()] = {}
    assert uuids_in(shares, [*expected][-1]) == {gpus[2]}
    for gpu in 3, 4:
        expected[shares.pod("sliced", {SLICED: 1}).running()] = {gpus[gpu]: 2}

    # One container has a claim of its own, and that of another pod.
    claim_memory(shares, "c7", "7Gi")
    own = [{"name": "NVIDIA_GPU_MEMORY_LIMIT", "value": "70000"}]
    container = main_container({}, env=own, resources={"claims": [{"name": "c10"}, {"name": "c7"}]})
    both = shares.pod("both", containers=[container],
                      resourceClaims=[{"name": name, "resourceClaimName": name} for name in ("c10", "c7")])
    expected[both.running()] = {gpus[1]: 17}
    assert {pod: limits_of(shares, pod) for pod in expected} == expected
    assert all(uuids_in(shares, pod) == set(limits) for pod, limits in expected.items() if limits)
    reused = shares.api("GET", f"{CLAIMS}/c10")["metadata"]["uid"]
    eventually(lambda: any(f"2 containers use the claim {reused}" in each["message"] for each in shares.list(EVENTS)
                           if each["reason"] == "MemoryShareReused"), "the node has a warning", 180, pause=0.2)

    containers = {pod: pod.reported_container() for pod in expected}
    with shares.powered_off():
        shares.sim("boot")
    assert all(pod.survives(container) for pod, container in containers.items())
    assert {pod: limits_of(shares, pod) for pod in expected} == expected


def test_a_pod_that_waits_for_enforcement_gets_its_limit_in_the_rollout(cluster, hook, reader):
    try:
        reader.follow("memory-share/values.yaml", GUIDE)
        eventually(lambda: devices(cluster), "the GPUs are published", 180)
        assert not any(each["attributes"]["memoryEnforced"]["bool"] for each in devices(cluster).values())
        notebook = start_example(cluster, "memory-share")
        reader.run(f"helm upgrade {OURS} deploy/chart -n kube-system --reuse-values --set cdi.nvidiaHookPath={hook}")
        run_sample(cluster, "--timeout=2m pod/notebook")
        assert [*limits_of(cluster, notebook.running()).values()] == [10]
    finally:
        remove_pods(cluster)
        cluster.clean()
        cluster.reset_node()
        (cluster.root / ".ndp-sim/memory-limits").unlink(missing_ok=True)
