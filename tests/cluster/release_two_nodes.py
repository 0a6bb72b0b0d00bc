"""A cluster with two nodes, one for each API. `make dra-test`."""

import contextlib
import os
import pathlib
import re
import signal
import subprocess

import pytest

from support.api.fleet import kubectl
from support.cluster.cluster import OURS, PODS
from support.cluster.dra import SLICES, remove_pods
from support.cluster.move import VALUES, holder
from support.cluster.pods import PLUGIN, node_of
from support.cluster.second_node import SecondNode
from support.sim.node import BIN, GPU, eventually

API_LABEL = "nvidia.com/ndp.api"
GPUS = {"node": 16, "second": 8}


def offers(cluster):
    """The API of each node that offers all its GPUs through it, and none through the other."""
    found = {}
    for node in cluster.list("/api/v1/nodes"):
        name = node["metadata"]["name"]
        by_plugin = int(node["status"]["allocatable"].get(GPU, 0))
        by_dra = sum("taints" not in device for each in cluster.list(SLICES) if each["spec"]["nodeName"] == name
                     for device in each["spec"].get("devices", []))
        if by_plugin or by_dra:
            found[name] = {(GPUS[name], 0): "device-plugin", (0, GPUS[name]): "dra"}.get((by_plugin, by_dra), "a part")
    return found


def until_offers(cluster, **wanted):
    eventually(lambda: offers(cluster) == wanted, f"the nodes offer {wanted}", 180, pause=0.1)


def files_of(cluster, node):
    return cluster.second.files if node == "second" else pathlib.Path("/")


def start_pod(cluster, **spec):
    return cluster.pod("gpu", containers=[holder(9999)], **spec)


def gpu_of(cluster, pod):
    """Waits until it runs. Returns its node, and the one GPU that its container has."""

    def logged():
        uid = cluster.api("GET", f"{PODS}/{pod.name}")["metadata"]["uid"]
        logs = files_of(cluster, node_of(cluster, pod)).glob(f"var/log/pods/*_{uid}/main/*.log")
        return [gpu for log in logs for gpu in re.findall(r"/dev/nvidia\S+", log.read_text())]

    (gpu,) = eventually(logged, f"pod {pod.name} runs", 180, pause=0.1)
    assert re.fullmatch(r"/dev/nvidia\d+", gpu)
    return node_of(cluster, pod), gpu


@contextlib.contextmanager
def plugin_down(cluster, node):
    """The pod's shim pauses, in place of the back-off after some crashes. The agent goes on.

    containerd itself must answer, because the kubelet asks it before each update of the Node.
    """
    (pod,) = [each for each in cluster.plugin_pods(OURS) if each["spec"]["nodeName"] == node]
    (id,) = [each["containerID"] for each in pod["status"]["containerStatuses"] if each["name"] == PLUGIN]
    tasks = files_of(cluster, node) / "run/containerd/io.containerd.runtime.v2.task/k8s.io"
    plugin = int((tasks / id.removeprefix("containerd://") / "init.pid").read_text())
    shim = int(re.search(r"PPid:\s+(\d+)", pathlib.Path(f"/proc/{plugin}/status").read_text())[1])
    os.kill(shim, signal.SIGSTOP)
    try:
        os.kill(plugin, signal.SIGKILL)
        yield
    finally:
        os.kill(shim, signal.SIGCONT)


@pytest.fixture(scope="module")
def both(machine):
    machine.second = SecondNode(machine)
    try:
        machine.second.start(GPUS["second"])
        machine.api("PATCH", "/api/v1/nodes/second", {"metadata": {"labels": {API_LABEL: "dra", "pool": "a"}}})
        machine.label_node({"pool": "a"})
        machine.deploy("install", *VALUES)
        yield machine
        machine.clean()
    finally:
        machine.second.close()


@pytest.fixture
def cluster(both, request):
    until_offers(both, node="device-plugin", second="dra")
    yield both
    if getattr(request.node, "failed", False):
        print(both.plugin_logs(), "---- events", both.warnings(), sep="\n")
    remove_pods(both)


@pytest.mark.parametrize(("down", "other", "api"), [("second", "node", "device-plugin"), ("node", "second", "dra")])
def test_pods_avoid_the_node_whose_plugin_is_down(cluster, down, other, api):
    prefers = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": {
        "matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [down]}]}}]}}
    assert gpu_of(cluster, start_pod(cluster, affinity=prefers))[0] == down
    with plugin_down(cluster, down):
        until_offers(cluster, **{other: api})
        pods = [start_pod(cluster, affinity=prefers) for _ in range(2)]
        places = {gpu_of(cluster, pod) for pod in pods}
        assert len(places) == 2 and {node for node, _ in places} == {other}
        assert offers(cluster) == {other: api}
    until_offers(cluster, node="device-plugin", second="dra")
    assert gpu_of(cluster, start_pod(cluster, affinity=prefers))[0] == down


def move(cluster, to):
    """Returns the nodes in the order in which the command has changed them."""
    env = {"PATH": f"{kubectl().parent}:{BIN}", "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)}
    order = []
    with subprocess.Popen([kubectl(), "ndp", "move", "-l", "pool=a", "--to", to, "--timeout=5m"], env=env, text=True,
                          stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        for line in process.stdout:
            print(line, end="")
            nodes = cluster.list("/api/v1/nodes")
            assert sum("nvidia.com/ndp.move" in each["metadata"].get("annotations", {}) for each in nodes) <= 1
            if found := re.match(r"(node|second): (cordoning|closing|withdrawing|opening|waiting)", line):
                order += [found[1]] if order[-1:] != [found[1]] else []
    assert process.returncode == 0
    assert not any(each["spec"].get("unschedulable") for each in cluster.list("/api/v1/nodes"))
    return order


def test_a_move_by_label_takes_the_nodes_in_turn(cluster):
    def on_each_node():
        return [start_pod(cluster, nodeSelector={"kubernetes.io/hostname": node}) for node in GPUS]

    pods = on_each_node()
    first = [gpu_of(cluster, pod) for pod in pods]
    for to, moved in ("dra", ["node"]), ("device-plugin", ["node", "second"]), ("dra", ["node", "second"]):
        assert move(cluster, to) == moved
        pods += on_each_node()
        # A container that has restarted would have logged twice.
        places = [gpu_of(cluster, pod) for pod in pods]
        assert places[:2] == first and len(set(places)) == len(pods)
        for pod in pods[-2:]:
            status = cluster.api("GET", f"{PODS}/{pod.name}")["status"]
            assert ("extendedResourceClaimStatus" in status) == (to == "dra")
    remove_pods(cluster)
    until_offers(cluster, node="dra", second="dra")
