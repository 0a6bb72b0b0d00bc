"""The port hides the names of pods, but an administrator still gets them from every tool."""

import contextlib
import http.client
import json
import socket
import subprocess

import pytest

from support.api.dra_fleet import DRIVER, add_class, put_slice, why
from support.sim import mig_layouts
from support.sim.dra import Dra, results
from support.sim.node import BIN, GPU, LIMIT_S, UIDS, eventually, quick
from support.sim.service import start_service

NAME = "ns/train"
OF_STATIC_POD = "0123456789abcdef" * 2  # the kubelet's UID for it


@pytest.fixture
def port():
    """The socket reserves the port. It does not listen, so the plugin can still use the port."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def get(port, path, forwarded=False):
    """`kubectl port-forward` connects from 127.0.0.1. The other address stands for another pod."""
    source = ("127.0.0.1" if forwarded else "127.0.0.2", 0)
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, LIMIT_S, source)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def serve_pod(node, port, api, uid):
    """One GPU, which the pod holds. Returns the DRA driver, if the node uses one."""
    mig_layouts.up(node)
    dra = Dra(node) if api == "dra" else None
    (dra.start if dra else node.start_plugin)(f"--api={api}", f"--listen-address=127.0.0.1:{port}", listen=False,
                                              config=quick())
    if dra:
        dra.register()
        eventually(dra.devices, "the GPU is published")
        call = dra.call("Prepare", "claim")
        dra.answer(claim={"results": results("gpu-0"), "pods": [{"name": "train", "uid": uid}]})
        assert isinstance(call.outcomes()["claim"], list)
    else:
        node.wait_for(allocatable=1)
        node.allocate(1, pod=uid, name=NAME)
    eventually(lambda: NAME in node.ndp("status"), "the node has the name", pause=0.1)
    return dra


@pytest.mark.parametrize(("api", "uid"), [
    ("device-plugin", UIDS[0]), ("device-plugin", OF_STATIC_POD), ("dra", UIDS[0]),
], ids=["device-plugin", "static-pod", "dra"])
def test_each_tool_names_the_pod_that_a_reset_waits_for(node, fleet, port, api, uid):
    dra = serve_pod(node, port, api, uid)
    said = {"the plan": node.ndp("reset", "0", "--dry-run", ok=False)}
    with subprocess.Popen([BIN / "ndp", "reset", "0", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as reset:
        said["ndp reset"] = next(line for line in reset.stdout if "for pod" in line)
        reset.kill()
    said["ndp status"] = node.ndp("status")
    said["the page"] = get(port, "/", forwarded=True)
    assert "train" not in get(port, "/") + get(port, "/status.json", forwarded=True)

    fleet.add_node("n1", 0 if dra else 1, 0, {f"{GPU}.count": "1"})
    if dra:
        eventually(dra.taints, "the slices have the wait")
        add_class(fleet, DRIVER, GPU)
        put_slice(fleet, "n1", list(dra.devices().values()))
    fleet.add_plugin("n1", **json.loads(get(port, "/status.json")))
    fleet.add_pod(NAME, "n1", uid=UIDS[0])
    # The API server's copy of a static pod has the kubelet's UID in an annotation. Any tenant can set that too.
    fleet.add_pod("z/imitation", "n1", gpus=0)
    mirrored = {"z/pods/imitation": UIDS[0]} | ({"ns/pods/train": uid} if uid == OF_STATIC_POD else {})
    for path, value in mirrored.items():
        fleet.api.objects[f"/api/v1/namespaces/{path}"]["metadata"]["annotations"] = {
            "kubernetes.io/config.mirror": value}
    said |= {"kubectl ndp": fleet.run(), "its JSON": fleet.run("-o", "json"), "why": why(fleet),
             "why of the pod": fleet.run("why", NAME)}
    for tool, text in said.items():
        assert f"for pod {NAME}" in " ".join(text.split()) and uid not in text, f"{tool}: {text}"
    (row,) = json.loads(fleet.run("top", "-o", "json"))["pods"]
    assert (row["name"], row["gpus"]) == ("train", [0])


def test_the_pod_relays_the_services_names_only_to_a_forwarded_port(node, port):
    serve_pod(node, port, "device-plugin", UIDS[0])
    start_service(node)
    eventually(lambda: "from-pod" in get(port, "/status.json") and NAME in get(port, "/", forwarded=True),
               "the pod relays the page with names", pause=0.1)
    for path in "/", "/?local":
        assert UIDS[0] in get(port, path) and "train" not in get(port, path)
