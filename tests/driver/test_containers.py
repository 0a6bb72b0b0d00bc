"""In containers, the real nvidia-smi and libcuda see just the pod's devices. ndp runs in the chart's container."""

import re

import pytest

from support.realdriver import BRANCHES
from support.realnvml.apis import untainted
from support.realnvml.containers import ContainerNode
from support.realnvml.cuda import seen
from support.realnvml.machine import PROBE, uuid
from support.sim.node import GPU, eventually

pytestmark = pytest.mark.long
SMALL = "nvidia.com/mig-1g.10gb"
BOTH = f"nvidia-smi -L && {PROBE} context"


def listed(output, kind):
    return sorted(re.findall(rf"UUID: ({kind}-[\w-]+)", output))


@pytest.fixture(params=BRANCHES)
def node(request, machine):
    """Three whole GPUs, and GPU 3 with three MIG devices."""
    machine.boot(request.param, gpus=4).add_cuda().partition(3, "3g.40gb,1g.10gb,1g.10gb")
    return ContainerNode(machine)


def test_pods_of_the_device_plugin(machine, node):
    node.install(migStrategy="mixed")
    two, small = node.job({GPU: 2}, BOTH), node.job({SMALL: 1}, BOTH)
    printed, held = node.result(two)
    assert printed.endswith("END 0") and len(held) == 2 and seen(printed) == held, printed
    assert (listed(printed, "GPU"), listed(printed, "MIG")) == (held, [])
    printed, given = node.result(small)
    assert printed.endswith("END 0") and len(given) == 1 and seen(printed) == given, printed
    assert (listed(printed, "GPU"), listed(printed, "MIG")) == ([uuid(3)], given)

    free = next(gpu for gpu in range(3) if uuid(gpu) not in held)
    machine.xid(free, 48)
    eventually(lambda: node.advertised()[GPU] == held, "the GPU is Unhealthy")
    node.ndp("reset", str(free))
    assert machine.gpus[free].resets == 1
    eventually(lambda: len(node.advertised()[GPU]) == 3, "it is back")
    printed, given = node.result(node.job({GPU: 1}))
    assert listed(printed, "GPU") == given == [uuid(free)]


def test_containers_of_claims(node):
    dra = node.install_dra(migStrategy="mixed")
    eventually(lambda: len(untainted(dra)) == 6, "all devices are offered")
    small = max(untainted(dra))
    for claim, given, gpus, migs in [("two", [uuid(0), uuid(2)], [uuid(0), uuid(2)], []),
                                     ("small", [small], [uuid(3)], [small])]:
        prepared = dra.prepare(claim, *map(dra.name_of, given))
        code, printed = node.run_with_cdi([cdi_name for *_, cdi_name in prepared], BOTH)
        assert (code, listed(printed, "GPU"), listed(printed, "MIG")) == (0, gpus, migs), printed
        assert seen(printed) == given
