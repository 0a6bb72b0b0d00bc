"""ndp installed as a DRA driver: its slices, and pods with claims."""

import contextlib
import shutil

import pytest

from support.cluster.cluster import HOOK, NODE, PODS, QUOTAS
from support.containers.node import PROGRAMS, main_container
from support.sim.node import GPU, eventually

DRA = "/apis/resource.k8s.io/v1"
SLICES = f"{DRA}/resourceslices"
SLICE = f"{SLICES}/node-gpu.nvidia.com-00"
CLAIMS = f"{DRA}/namespaces/default/resourceclaims"
TEMPLATES = f"{DRA}/namespaces/default/resourceclaimtemplates"
# The boot id and the minors of MIG devices are only in the simulated /proc.
VALUES = ["api=dra", "devicePlugin.env.HOST_ROOT=/driver-root"]


def devices(cluster):
    """By UUID."""
    return {device["attributes"]["uuid"]["string"]: device
            for each in cluster.list(SLICES) for device in each["spec"].get("devices", [])}


def published(cluster, count):
    def done():
        found = devices(cluster).values()
        # On a busy machine, the first slices come before the NVLinks are read.
        return len(found) == count and all(
            "taints" not in device and {"nvlinkGroup", "parentUUID"} & set(device["attributes"]) for device in found)

    cluster.rolled_out(gpus=0)
    eventually(done, f"{count} devices are published without taints", 180)


@contextlib.contextmanager
def installed(machine, kubelet, count, *values):
    machine.use_kubelet(kubelet)
    try:
        notes = machine.deploy("install", *VALUES, *values)
        published(machine, count)
        yield notes
    finally:
        machine.clean()
        machine.reset_node(machine.control_plane)


def upgrade_to_hooks(cluster, count, *values):
    """Claims get NVIDIA's hooks only if the plugin sees the program, and it sees only the simulated machine."""
    seen = cluster.root / PROGRAMS.relative_to("/")
    seen.mkdir(parents=True, exist_ok=True)
    shutil.copy(PROGRAMS / "nvidia-cdi-hook", seen)
    cluster.deploy("upgrade", *VALUES, HOOK, *values)
    published(cluster, count)


def remove_pods(cluster):
    cluster.pods.clear()
    cluster.api("DELETE", PODS)
    eventually(lambda: not cluster.names(PODS), "the pods are gone", 180)
    for path in CLAIMS, TEMPLATES:
        cluster.api("DELETE", path)
    eventually(lambda: not cluster.names(CLAIMS), "the claims are gone", 180)


def request_of(uuid=None, name="gpu", **more):
    selectors = [{"cel": {"expression": f"device.attributes['gpu.nvidia.com'].uuid == '{uuid}'"}}] if uuid else []
    return {"name": name, "exactly": {"deviceClassName": "gpu.nvidia.com", "selectors": selectors, **more}}


def make_claim(cluster, name, request=None, **more):
    spec = {"devices": {"requests": [request or request_of()], **more}}
    return cluster.api("POST", CLAIMS, {"metadata": {"name": name}, "spec": spec})


def pod_with(cluster, claim):
    container = main_container({}, resources={"claims": [{"name": "gpu"}]})
    return cluster.pod(claim, containers=[container], resourceClaims=[{"name": "gpu", "resourceClaimName": claim}])


def allocated(cluster, pod):
    """The UUIDs of the devices that the scheduler has chosen."""
    names = {result["device"] for claim in cluster.list(CLAIMS)
             if pod.name in [user["name"] for user in claim["status"].get("reservedFor", [])]
             for result in claim["status"]["allocation"]["devices"]["results"]}
    return {uuid for uuid, device in devices(cluster).items() if device["name"] in names}


def lists_no_gpus(cluster):
    eventually(lambda: cluster.api("GET", NODE)["status"]["allocatable"][GPU] == "0", "the node lists the resource")


@pytest.fixture
def dra(installation, request):
    yield installation
    if getattr(request.node, "failed", False):
        print(installation.plugin_logs(), "---- events", installation.warnings(), sep="\n")
    installation.api("DELETE", QUOTAS)
    remove_pods(installation)
