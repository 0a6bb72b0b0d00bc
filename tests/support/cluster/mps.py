"""Pods that are clients of MPS."""

import contextlib
import os
import socket

from support.cluster.cluster import OURS
from support.sim.node import GPU, eventually

MPS = f"{OURS}-mps"
PIPE = f"/mps/{GPU}/pipe"


@contextlib.contextmanager
def client(pod, faults=False):
    """Makes the container's process a client of MPS, as its first CUDA call would. It can then cause a GPU fault."""
    view = pod.view()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(f"{view.root}{PIPE}/control")
        connection.sendall(f"client {view.pid}\n".encode())
        if faults:
            eventually(lambda: str(view.pid) in clients(pod), "it is a client", pause=0.1)
            connection.sendall(b"fault\n")
        yield str(view.pid)


def ask(pod, command):
    """The answer of the MPS control daemon to a program in the container."""
    return pod.node.run_in(pod, "/bin/sh", "-c", f"echo {command} | /usr/bin/nvidia-cuda-mps-control").strip()


def clients(pod):
    return ask(pod, f"get_client_list {ask(pod, 'get_server_list')}").split()


def can_write_to_pipe_directory(pod) -> bool:
    return not os.statvfs(f"{pod.view().root}{PIPE}").f_flag & os.ST_RDONLY
