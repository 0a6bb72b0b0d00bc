"""Starts a node that serves claims, and reads which are prepared."""

from support.sim.dra import Dra


def serve(node, *args, profile="dgx-h100", gpus=4, **more):
    node.up(profile, "--gpus", str(gpus))
    dra = Dra(node)
    return dra, dra.serve(*args, **more)


def prepared(uid, *devices):
    return [("gpu", "n1", device, f"k8s.gpu.nvidia.com/claim={uid}-{device}") for device in devices]
