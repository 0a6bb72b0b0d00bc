"""A process on one GPU was started from a network filesystem that no longer answers."""

import subprocess

import pytest

from support.realnvml.isolation import mount
from support.realnvml.machine import make_node
from support.sim.node import eventually, quick
from support.sim.reset import ONE_RESET, said, show_process
from support.sim.smi import Smi

FUSE = (10, 229)


@pytest.mark.long
@pytest.mark.usefixtures("machine")  # only for its mount namespace
def test_another_gpu_is_reset(node):
    plugin, smi = node.serve("pcie-t4", 4, config=quick()), Smi(node)
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    (share := node.dir / "share").mkdir()
    show_process(node, 2, "kthreadd")
    show_process(node, 40, "python", f"/dev/nvidia{node.gpus()[1]['minor']}")
    (node.root / "proc/40/exe").symlink_to(share / "python")
    mount("private", "/dev/shm", "tmpfs")
    make_node("shm/fuse", *FUSE)
    # Nothing reads this descriptor, so each access to the mount waits until it is closed.
    with open("/dev/shm/fuse", "r+b", buffering=0) as fuse:
        mount("share", share, "fuse", options=f"fd={fuse.fileno()},rootmode=40000,user_id=0,group_id=0")
        try:
            assert "40, python" in said(node, "1", "--dry-run")
            assert "the reset has succeeded; the GPU is Healthy" in said(node, "0", ok=True)
        finally:
            subprocess.run(["umount", "--lazy", "--no-canonicalize", share], check=True)
    assert smi.calls() == ONE_RESET
