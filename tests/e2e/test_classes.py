"""Devices that come with a GPU: GDRCopy, GPUDirect Storage, InfiniBand, IMEX."""

import os
import stat

import pytest

from support.containers.container import Added
from support.containers.expected import check_driver
from support.sim.node import GPU

# The drivers' real names, with unused device numbers.
NODES = {
    "gdrcopy": ["/dev/gdrdrv"],
    "gds": ["/dev/nvidia-fs0", "/dev/nvidia-fs1"],
    "mofed": ["/dev/infiniband/uverbs0", "/dev/infiniband/rdma_cm"],
    "imex": ["/dev/nvidia-caps-imex-channels/channel0"],
}


@pytest.fixture
def devices(node):
    """The machine has all of them."""
    made = []
    for minor, path in enumerate(path for paths in NODES.values() for path in paths):
        file = node.dir / "root" / path.lstrip("/")
        file.parent.mkdir(exist_ok=True)
        os.mknod(file, stat.S_IFCHR | 0o666, os.makedev(240, minor))
        made.append(file)
    # Extra files that only GPUDirect Storage brings, and one that no container may get.
    udev = node.dir / "root/run/udev"
    files = [node.dir / "root/etc/cufile.json", udev / "data/c240:0", udev / "control"]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("{}")
    node.driver.decoys += files
    yield node
    node.clean()
    for file in [*made, *files]:
        file.unlink()
    (udev / "data").rmdir()
    udev.rmdir()
    for file in files:
        node.driver.decoys.remove(file)


@pytest.mark.parametrize("strategy", ["cdi-cri", "cdi-annotations"])
def test_they_come_with_a_gpu(devices, plain, strategy):
    node = devices
    node.plugin(f"--device-list-strategy={strategy}", "--gdrcopy-enabled", "--gds-enabled", "--mofed-enabled",
                "--imex-channel-ids=0")
    pod = node.pod("all-classes", {GPU: 1}).running()
    (gpu,) = node.held(pod)
    added = Added(pod.view(), plain)
    nodes = node.driver.gpu_nodes(gpu) | node.driver.nodes(path for paths in NODES.values() for path in paths)
    check_driver(node.driver, added, nodes, [gpu], more=["/etc/cufile.json", "/run/udev/data"])
    for name in ["NVIDIA_GDRCOPY", "NVIDIA_GDS", "NVIDIA_MOFED"]:
        assert added.env[name] == "enabled"


def test_nothing_of_them_without_being_asked_for(devices, plain):
    devices.plugin("--device-list-strategy=cdi-cri")
    pod = devices.pod("gpu-alone", {GPU: 1}).running()
    (gpu,) = devices.held(pod)
    check_driver(devices.driver, Added(pod.view(), plain), devices.driver.gpu_nodes(gpu), [gpu])


def test_device_specs(node, plain):
    """Without CDI and NVIDIA's runtime: the nodes alone, and the right to use them."""
    node.plugin("--pass-device-specs")
    pod = node.pod("specs", {GPU: 1}).running()
    (gpu,) = node.held(pod)
    added = Added(pod.view(), plain)
    assert added.nodes == node.driver.control_nodes() | node.driver.nodes([f"/dev/nvidia{gpu['minor']}"])
    assert added.mounts == {}
    said = node.run_in(pod, "/bin/sh", "-c", "cat $0 2>&1; true", f"/dev/nvidia{gpu['minor']}")
    assert "No such device or address" in said
