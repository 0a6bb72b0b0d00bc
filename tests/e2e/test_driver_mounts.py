"""Strategy driver-mounts: mounts and device nodes alone bring the driver, without CDI, hooks or a loader cache."""

import os

import pytest

from support.containers.container import Added
from support.containers.expected import DriverRoot
from support.sim.node import GPU

NAMES = ["libcuda.so.1", "libnvidia-ml.so.1", "libnvidia-ptxjitcompiler.so.1"]


def loaded(node, pod):
    """Where the container's loader finds the driver's libraries by their names."""
    return node.run_in(pod, "/bin/load", *NAMES).split()


@pytest.mark.parametrize("strategy", ["driver-mounts", "auto"])
def test_programs_find_the_driver_by_name(node, plain, strategy):
    node.plugin(f"--device-list-strategy={strategy}")
    pod = node.pod(strategy, {GPU: 1}).running()
    folder = node.driver.inside(node.driver.libraries)
    assert loaded(node, pod) == [f"{folder}/{name}" for name in NAMES]
    assert node.run_in(pod, "/bin/load", "libcuda.so").strip() == f"{folder}/libcuda.so"

    (gpu,) = node.held(pod)
    added = Added(pod.view(), plain)
    assert added.nodes == node.driver.control_nodes() | {
        path: numbers for path, numbers in node.driver.gpu_nodes(gpu).items() if "/card" not in path}
    assert added.env == {"NVIDIA_VISIBLE_DEVICES": "void", "TRITON_LIBCUDA_PATH": "/usr/lib64",
                         "NDP_VISIBLE_DEVICES": gpu["uuid"]}
    assert added.links["/usr/local/nvidia/lib64/libcuda.so.1"] == "/usr/lib64/libcuda.so.1"
    others = [path for path in added.links if not path.startswith("/usr/local/nvidia/")]
    assert others == [] and added.files == set(), "a hook was here"
    options = pod.view().mount_options
    assert all("ro" in options[path] for path in added.mounts)


@pytest.fixture
def upgradable(node):
    """The machine gets its first driver back."""
    version = os.readlink(node.driver.libraries / "libcuda.so.1").removeprefix("libcuda.so.")
    yield node
    node.clean()
    # containerd makes a directory for each mount whose source is missing.
    for folder in [node.driver.libraries, node.driver.root / "lib/firmware"]:
        for path in [path for path in folder.rglob("*.*") if path.is_dir() and not any(path.iterdir())]:
            path.rmdir()
    node.sim("driver upgrade", "--version", version)
    node.driver = DriverRoot(node.driver.root)


def test_a_pod_that_outlives_a_driver_update_finds_the_new_driver(upgradable):
    """Its container is made again from the old answer, as after a reboot."""
    node = upgradable
    node.plugin("--device-list-strategy=driver-mounts")
    pod = node.pod("outlives", {GPU: 1}).running()
    before = loaded(node, pod)
    node.sim("driver upgrade", "--version", "575.57.08")
    assert loaded(node, pod) == before, "a running container keeps its files"
    node.kill(pod)
    pod.restarted(1)
    assert loaded(node, pod) == before
    assert pod.view().mounts["/usr/lib64/libcuda.so.1"].endswith("/libcuda.so.575.57.08")
