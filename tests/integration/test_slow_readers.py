"""The kubelet stops reading its lists, or the container runtime stops reading the log."""

import contextlib
import fcntl
import os
import socket

import pytest

from support.sim.node import GPU, eventually, logged


def shared(rename=False):
    """One list is larger than the buffer of a socket."""
    return {"sharing": {"timeSlicing": {"renameByDefault": rename, "resources": [{"name": GPU, "replicas": 1000}]}}}


def frame(kind, flags, stream, payload=b""):
    """An HTTP/2 frame."""
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


@contextlib.contextmanager
def client_that_does_not_read(node, plugin, window):
    """Calls ListAndWatch, and allows the plugin to send `window` bytes."""
    headers = {":method": "POST", ":scheme": "http", ":path": "/v1beta1.DevicePlugin/ListAndWatch",
               ":authority": "ndp", "content-type": "application/grpc", "te": "trailers"}  # fmt: skip
    block = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in headers.items())
    size = window.to_bytes(4, "big")
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(node.kubelet_dir / plugin.status()["resources"][0]["registration"]["endpoint"]))
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
                       + frame(4, 0, 0, b"\0\4" + size)  # SETTINGS: the window of a stream
                       + frame(8, 0, 0, size)  # WINDOW_UPDATE of the connection
                       + frame(1, 4, 1, block.encode())  # HEADERS
                       + frame(0, 1, 1, bytes(5)))  # DATA: an empty request
        eventually(lambda: b"GPU-" in client.recv(4096, socket.MSG_PEEK), "the list has begun")
        yield


WINDOWS = pytest.mark.parametrize("window", [1000, 1 << 30], ids=["full window", "full socket"])


@WINDOWS
def test_the_program_ends_while_a_list_is_stuck(node, window):
    node.up()
    node.start_kubelet()
    for _ in range(5):  # the end of the call races with the end of the server
        plugin = node.start_plugin(config=shared())
        eventually(lambda: plugin.status()["resources"][0]["registration"]["registered"], "it is registered")
        with client_that_does_not_read(node, plugin, window):
            assert plugin.stop() == 0


@WINDOWS
def test_a_resource_ends_while_a_list_is_stuck(node, window):
    plugin = node.serve(capacity=8000, config=shared())
    with client_that_does_not_read(node, plugin, window):
        node.write_config(shared(rename=True))
        eventually(lambda: [each["name"] for each in plugin.status()["resources"]] == [f"{GPU}.shared"],
                   "only the new name is left")


def test_allocate_does_not_wait_for_the_log(node):
    """An Unhealthy device is the only case in which Allocate causes a line."""
    path = node.dir / "plugin0.log"
    os.mkfifo(path)
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, 4096)
        try:
            node.serve()
        finally:
            path.unlink()  # the fixture reads this file at the end
            path.touch()
        node.ndp("health", "fence", "0", "--reason=test")
        node.wait_for(allocatable=7)
        for _ in range(100):
            node.do("raw-allocate", resource=GPU, devices=[node.uuid(0)])
        assert logged(pipe.read(4096).decode(), device=node.uuid(0))
