"""A node's programs do not wait or ask without need, and pass on no escape sequence of a pod."""

import json
import os
import socket
import subprocess

import pytest

from support.sim.dra import Dra
from support.sim.node import BIN, GPU, LIMIT_S, eventually, quick

CUDA_VERSION = "nvmlSystemGetCudaDriverVersion_v2"
RESCAN = "nvmlSystemGetDriverVersion"


def calls_after_rescans(node):
    node.until_called(RESCAN, 3)
    return node.calls()[CUDA_VERSION]


def test_the_version_of_cuda_is_read_once_in_a_session_unless_it_is_unknown(node):
    node.up("pcie-t4")
    node.sim(f"function --function {CUDA_VERSION} --error 999")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(allocatable=4)
    assert calls_after_rescans(node) < calls_after_rescans(node)

    node.sim(f"function --function {CUDA_VERSION} --ok")
    eventually(lambda: plugin.status()["labels"]["nvidia.com/cuda.runtime-version.full"], "the version is known")
    known = calls_after_rescans(node)
    assert calls_after_rescans(node) == known

    node.ndp("release")
    node.ndp("resume")
    eventually(lambda: node.calls()[CUDA_VERSION] > known, "the new session reads the version", pause=0.1)


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_too_few_free_gpus_are_a_final_answer_for_topology(node, api):
    if api == "dra":
        node.up()
        Dra(node).serve()
    else:
        node.serve()

    def reply():
        (path,) = [each for each in (node.kubelet_dir / ".ndp").iterdir() if each.is_socket()]
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(LIMIT_S)
            connection.connect(str(path))
            connection.sendall(json.dumps({"command": "prefer", "resource": GPU, "count": 9}).encode() + b"\n")
            got = json.loads(connection.makefile().readline())
        return "free and Healthy: 8" in got["error"] and got

    assert not eventually(reply, "the plugin counts its free GPUs").get("retry")


def test_a_bundle_escapes_the_name_of_a_process_in_the_kernel_log(node):
    node.up("pcie-t4")
    source = r"""#include <stdio.h>
        int klogctl(int action, char* to, int size) {
          return action == 10 ? 4096 : snprintf(to, size, "NVRM: Xid (PCI:0000:1b:00): 31, name=\033[2J\n");
        }"""
    library = node.dir / "log.so"
    subprocess.run([os.environ.get("CC", "cc"), "-shared", "-fPIC", "-xc", "-", "-o", library], input=source, text=True,
                   check=True)
    env = {"LD_PRELOAD": str(library), "ASAN_OPTIONS": os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"}
    bundle = subprocess.run([BIN / "ndp", "doctor", "--bundle", "-", f"--host-root={node.root}",
                             f"--driver-root-ctr-path={node.root}",
                             f"--kubelet-socket={node.kubelet_dir}/kubelet.sock"],
                            capture_output=True, text=True, timeout=LIMIT_S, env=os.environ | env, check=False).stdout
    assert "31, name=\\" in bundle and "\x1b" not in bundle
