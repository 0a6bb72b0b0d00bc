"""With the chart's default values, the README's pod works although the node's own loader finds an NVML."""

import pytest

from support.realnvml.apis import untainted
from support.realnvml.containers import ContainerNode
from support.realnvml.machine import RELEASE, uuid
from support.realnvml.platforms import Gke, OperatorWithStrayNvml, UsrLocal
from support.sim.node import GPU, eventually

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("kind", "api", "driver", "branch"), [
    (Gke, "device-plugin", "late", "550"),
    (Gke, "dra", "early", "550"),
    (OperatorWithStrayNvml, "device-plugin", "early", "550"),
    (OperatorWithStrayNvml, "dra", "late", "550"),
    (UsrLocal, "device-plugin", "early", "550"),
    (UsrLocal, "dra", "early", "550"),
    pytest.param(Gke, "device-plugin", "early", "535", marks=RELEASE),
    pytest.param(Gke, "dra", "late", "535", marks=RELEASE),
    pytest.param(OperatorWithStrayNvml, "device-plugin", "late", "535", marks=RELEASE),
    pytest.param(OperatorWithStrayNvml, "dra", "early", "535", marks=RELEASE),
])
def test_nvidia_smi_shows_the_gpu_of_the_pod(machine, kind, api, driver, branch):
    platform = kind(machine.boot(branch, gpus=2))
    if driver == "early":
        platform.install_driver()
    node = ContainerNode(machine)
    if api == "dra":
        dra = node.install_dra(wait=False)
    else:
        node.install(wait=False).running()
    if driver == "late":
        eventually(lambda: "DriverUnavailable" in [each["reason"] for each in node.status()["conditions"]],
                   "ndp waits for the driver")
        platform.install_driver()

    if api == "dra":
        dra.register()
        eventually(lambda: len(untainted(dra)) == 2, "both GPUs are offered")
        held = uuid(1)
        code, printed = node.run_with_cdi([name for *_, name in dra.prepare("gpu", dra.name_of(held))])
        printed += f"\nEND {code}"
    else:
        eventually(lambda: len(node.advertised()[GPU]) == 2, "both GPUs are advertised", 120, pause=0.1)
        # If a GPU's device node appears after ndp has opened the driver, the kubelet has to retry the start.
        printed, (held,) = node.result(node.job({GPU: 1}).running())
    assert printed.endswith(f"(UUID: {held})\nEND 0") and printed.count("UUID") == 1, printed

    assert node.status()["settings"]["driver-root"]["value"] == platform.driver_root
    eventually(lambda: not node.status()["conditions"], "the node has no condition")
    node.ndp("doctor")
    assert node.ndp_pod.container_status()["restartCount"] == 0


def test_a_driver_root_with_an_empty_dev(machine):
    platform = UsrLocal(machine.boot("550", gpus=1))
    platform.install_driver()
    node = ContainerNode(machine)
    node.install(nvidiaDriverRoot=str(platform.directory))
    printed, (held,) = node.result(node.job({GPU: 1}).running())
    assert printed.endswith(f"(UUID: {held})\nEND 0"), printed
