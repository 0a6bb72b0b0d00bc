"""A node that changes its API, or takes claims over from NVIDIA's driver."""

import contextlib
import os
import socket

from support.sim.dra import Dra
from support.sim.node import GPU

HELD = ["unhealthy=HeldByPod:NoSchedule"]


def up(node, **cluster):
    node.up("dgx-h100", "--gpus", "3")
    node.start_kubelet()
    return Dra(node, **cluster)


def healthy(node):
    return {each["id"] for each in node.resources().get(GPU, {}).get("devices", []) if each["health"] == "Healthy"}


@contextlib.contextmanager
def listening(node, path="plugins_registry/gpu.nvidia.com-reg.sock"):
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(node.dir / ".rival"))
        listener.listen(1000)
        os.rename(node.dir / ".rival", node.dir / path)
        yield
        (node.dir / path).unlink()


def prepare_as_nvidia(dra, uid, device):
    text = (f"---\ncdiVersion: 0.5.0\nkind: k8s.gpu.nvidia.com/claim\ndevices:\n    - name: {uid}-{device}\n"
            "      containerEdits:\n        env:\n            - CUDA_MPS_PIPE_DIRECTORY=/tmp/nvidia-mps\n")
    dra.cdi_file(uid).parent.mkdir(exist_ok=True)
    dra.cdi_file(uid).write_text(text)
    return text


def claims(plugin):
    """With their names, which a claim that is known only from its CDI file lacks."""
    return [gpu.get("claims", []) for gpu in plugin.named_status()["gpus"]]
