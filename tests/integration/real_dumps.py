"""Dumps of real machines, from `nvidia-smi -q`, as simulated nodes with a pod on each busy GPU.

The dumps belong to other projects, so they are not in this one. `make dumps-test DUMPS=DIRECTORY` runs this file.
"""

import re

import pytest

from support.sim import rebuilt, smidump
from support.sim.dumps import BROKEN, FILES, mig_layout
from support.sim.node import eventually


def place_pods(node, busy):
    """The kubelet chooses the devices, so take all, and give back those of idle GPUs."""
    gpus = node.gpus()
    wanted = {device["uuid"] for index in busy for device in [gpus[index], *gpus[index]["mig"]]}
    idle = []
    for name, resource in node.resources().items():
        for i in range(len(resource["devices"])):
            pod = f"{name.split('/')[1]}-{i}"
            if node.allocate(1, name, pod=pod)["devices"][0] not in wanted:
                idle.append(pod)
    for pod in idle:
        node.do("release", pod=pod)


def test_all_dumps_are_there():
    assert len(FILES) >= 39 and BROKEN.keys() <= {file.stem for file in FILES}


@pytest.mark.parametrize("file", FILES, ids=lambda file: f"{file.parent.name}/{file.stem}")
def test_only_broken_machines_have_conditions(node, file):
    text = file.read_text()
    moments = smidump.read(text)
    gpus = moments[0]
    # Few dumps tell of NVLinks. A GPU in a fabric has them.
    links = {"nvswitch": 18} if gpus[0].text("/fabric/state") == "Completed" else {"ports": 2 * ("inActive" in text)}
    rebuilt.up(
        node,
        [gpu.profile() for gpu in gpus],
        links=links,
        driver=re.search(r"(?:<driver_version>|Driver Version +: )([\d.]+)", text)[1],
    )
    for index, gpu in enumerate(gpus):
        node.sim(f"set --gpu {index}", *[each for each in gpu.settings() if "memory-used" not in each])
        if gpu.mig_sizes:
            node.partition(index, mig_layout(text, gpu))
    plugin = rebuilt.start(node)
    offered = sum(len(gpu.mig_sizes) or 1 for gpu in gpus)
    eventually(lambda: sum(len(each["devices"]) for each in node.resources().values()) == offered, "all are listed")

    for gpus in moments:
        busy = [index for index, gpu in enumerate(gpus) if gpu.busy]
        if busy:
            place_pods(node, busy)
        for index, gpu in enumerate(gpus):
            node.sim(f"set --gpu {index}", *gpu.settings())
        rebuilt.settle(node, plugin, BROKEN.get(file.stem, set()), len(gpus))
        status = plugin.status()
        assert all(each["health"] == "Healthy" for each in status["gpus"])
        assert [each["use"].get("temperatureCelsius", -1) for each in status["gpus"]] == [
            gpu.number("/temperature/gpu_(current_)?temp") for gpu in gpus
        ]
        assert [each["use"].get("maxClockMHz", -1) for each in status["gpus"]] == [
            gpu.number("/max_clocks/sm(_clock)?") for gpu in gpus
        ]
    # The simulator's MIG tables have the real sizes.
    sizes = {int(value) for name, value in status["labels"].items() if re.search(r"/mig-.*\.memory$", name)}
    assert sizes == {size for gpu in gpus for size in gpu.mig_sizes}
