"""NVIDIA's real NVML, loaded from a driver root as on a node without the container toolkit."""

import json
import os
import pathlib
import re
import subprocess

import pytest

from support import realdriver
from support.sim.node import BIN, eventually

# The other tests share a /dev, and must not find this node there.
WITH_CONTROL_NODE = 'mount -t tmpfs dev /dev && mknod -m 666 /dev/nvidiactl c 1 3 && exec env "$@"'


@pytest.mark.parametrize(("branch", "cuda"), [("535", 12020), ("550", 12040)])
def test_the_cuda_version_is_known_although_our_loader_finds_no_libcuda(tmp_path, branch, cuda):
    root, version = realdriver.root(branch), realdriver.version(branch)
    module = tmp_path / "kernel_module.so"
    subprocess.run(["cc", "-shared", "-fPIC", f'-DVERSION="{version}"', "-o", module,
                    pathlib.Path(__file__).with_name("kernel_module.c")], check=True)
    inventory = json.loads(subprocess.check_output(
        ["unshare", "--mount", "sh", "-c", WITH_CONTROL_NODE, "sh", f"LD_PRELOAD={module}",
         f"ASAN_OPTIONS={os.environ.get('ASAN_OPTIONS', '')}:verify_asan_link_order=0:detect_leaks=0",
         BIN / "ndp", "inventory", f"--driver-root-ctr-path={root}"], timeout=60))
    assert (root / realdriver.LIBRARIES / "libnvidia-ml.so.1").samefile(inventory["library"])
    assert (inventory["driverVersion"], inventory["cudaVersion"]) == (version, cuda)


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
