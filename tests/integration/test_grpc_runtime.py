"""Peers that hang or misbehave cost the plugin limited time and memory."""

import contextlib
import socket

import pytest

from support.sim.memory import MEASURABLE, peak_mib
from support.sim.node import GPU, eventually

RENAMED = {"version": "v1", "sharing": {"timeSlicing": {
    "renameByDefault": True, "resources": [{"name": GPU, "replicas": 2}]}}}  # fmt: skip


@pytest.fixture
def plugin(node):
    node.up()
    node.start_kubelet()
    started = node.start_plugin(config={"version": "v1"}, env=MEASURABLE)
    node.wait_for(allocatable=8)
    return started


def frame(kind, payload=b""):
    """An HTTP/2 frame of the connection itself."""
    return len(payload).to_bytes(3, "big") + bytes([kind, 0, 0, 0, 0, 0]) + payload


def test_a_client_that_pings_and_never_reads_costs_little_memory(node, plugin):
    settings, ping = 4, 6
    before = peak_mib(plugin)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(next(node.kubelet_dir.glob("nvidia-*.sock"))))
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings))
        client.settimeout(1)
        with contextlib.suppress(OSError):
            for _ in range(200):
                client.sendall(frame(ping, bytes(8)) * 10_000)
        node.allocate(1)
    assert peak_mib(plugin) - before < 32


def test_a_question_about_pods_ends_if_the_kubelet_does_not_answer(node, plugin):
    path = node.dir / "pod-resources/kubelet.sock"
    path.unlink()
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(path))
        silent.listen()
        node.allocate(1)
        node.write_config(RENAMED)
        eventually(lambda: plugin.conditions(reason="PodsUnknown"), "the plugin gives up")
