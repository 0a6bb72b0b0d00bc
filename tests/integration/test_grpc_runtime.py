"""gRPC runs without its timers and its thread pool (docs/adr/0011). Nothing may depend on them."""

import pathlib
import socket

import pytest
from simnode import GPU, eventually

RENAMED = {"version": "v1", "sharing": {"timeSlicing": {
    "renameByDefault": True, "resources": [{"name": GPU, "replicas": 2}]}}}  # fmt: skip


@pytest.fixture
def plugin(node):
    node.up()
    node.start_kubelet()
    started = node.start_plugin(config={"version": "v1"})
    node.wait_for(allocatable=8)
    return started


def test_grpc_has_only_its_two_executor_threads(node, plugin):
    node.allocate(1)
    node.write_config(RENAMED)
    node.wait_for(f"{GPU}.shared", allocatable=14)

    def names():
        return {comm.read_text().strip() for comm in pathlib.Path(f"/proc/{plugin.process.pid}").glob("task/*/comm")}

    assert eventually(names, "the threads can be listed") == {"ndp", "default-executo", "resolver-execut"}


def test_a_question_about_pods_ends_if_the_kubelet_does_not_answer(node, plugin):
    path = node.dir / "pod-resources/kubelet.sock"
    path.unlink()
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(path))
        silent.listen()
        node.allocate(1)
        node.write_config(RENAMED)
        eventually(lambda: plugin.conditions(reason="PodsUnknown"), "the plugin gives up")
