"""NVIDIA's real NVML, loaded from a driver root as on a node without the container toolkit."""

import json
import re
import subprocess

import pytest

from support import realdriver
from support.realnvml.machine import LIBRARIES
from support.sim.node import BIN, eventually


@pytest.mark.parametrize(("branch", "cuda"), [("535", 12020), ("550", 12040)])
def test_the_cuda_version_is_known_although_our_loader_finds_no_libcuda(machine, branch, cuda):
    machine.boot(branch, gpus=1)
    for file in LIBRARIES.glob("libcuda.so*"):
        file.unlink()
    root = realdriver.root(branch)
    inventory = json.loads(subprocess.check_output([BIN / "ndp", "inventory", f"--driver-root-ctr-path={root}"],
                                                   timeout=60))
    assert (root / realdriver.LIBRARIES / "libnvidia-ml.so.1").samefile(inventory["library"])
    assert (inventory["driverVersion"], inventory["cudaVersion"]) == (realdriver.version(branch), cuda)


@pytest.mark.parametrize("branch", ["535", "550"])
def test_a_node_works_with_only_the_functions_of_this_driver(node, branch):
    def functions(folder):
        library = folder / "libnvidia-ml.so.1"
        return set(re.findall(r" T (nvml\w+)", subprocess.check_output(["nm", "-D", library], text=True)))

    node.up("dgx-h100", "--gpus", "2")
    lacking = functions(BIN) - functions(realdriver.root(branch) / realdriver.LIBRARIES)
    assert "nvmlDeviceGetUnrepairableMemoryFlag_v1" in lacking
    for function in lacking:
        node.sim("function --missing", "--function", function)
    node.sim("set --gpu 1 --clock-reasons 128 --unrepairable 1")
    node.start_kubelet()
    plugin = node.start_plugin(config={"health": {"polling": {"interval": "100ms"}}})
    node.wait_for(allocatable=2)
    assert [each["reason"] for each in eventually(plugin.conditions, "a warning")] == ["HardwareSlowdown"]
    assert plugin.status()["gpus"][0]["use"].keys() >= {"loadPercent", "memoryUsedMiB", "powerMilliwatts"}
