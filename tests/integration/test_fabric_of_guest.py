"""A virtual machine with a part of an NVSwitch board learns that its fabric manager runs on the host."""

import pytest

from support.sim import rebuilt
from support.sim.node import eventually, quick
from support.sim.observer import Observer
from support.sim.pci import put_on_bus
from support.sim.selftest import selftest

H100 = {"name": "NVIDIA H100 80GB HBM3", "memoryMiB": 81559, "computeCapability": "9.0", "architecture": 9}
OF_GUEST = "NVreg_NvLinkDisable=1"


def up(node, gpus, links, passed_through):
    rebuilt.up(node, [H100 | {"pci": [f"{4 + each:02x}:00" for each in range(gpus)]}], links={links: 18})
    node.sim(f"set --passed-through {passed_through}")
    for gpu in node.gpus():
        put_on_bus(node, gpu["pci"], "nvidia")


def step_of(program, reason):
    return eventually(lambda: program.conditions(reason=reason), f"it reports {reason}", pause=0.1)[0]["nextStep"]


@pytest.mark.parametrize(("gpus", "links", "passed_through", "is_of_guest"), [
    (2, "ports", 1, True), (2, "ports", 0, False), (4, "nvswitch", 1, False), (8, "ports", 1, False)])
def test_each_program_adds_the_step_only_for_such_a_guest(node, gpus, links, passed_through, is_of_guest):
    up(node, gpus, links, passed_through)
    node.sim("set --fabric in-progress")
    steps = [selftest(node, status=1)["GPU 0"],
             " ".join(node.ndp("doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
                               ok=False).split())]
    node.start_kubelet()
    programs = [node.start_plugin(config=quick()), Observer(node, config=quick())]
    node.until_called("nvmlDeviceGetTemperature", 8 * gpus)
    for program in programs:
        eventually(lambda it=program: (OF_GUEST in step_of(it, "NotInFabric")) == is_of_guest, "the step fits")
        steps.append(step_of(program, "NotInFabric"))
    for step in steps:
        assert "nvidia-fabricmanager" in step and step.count(OF_GUEST) == is_of_guest, step


def test_a_degraded_fabric_has_it_too(node):
    up(node, 2, "ports", 1)
    node.sim("set --fabric completed --fabric-health 1")
    node.start_kubelet()
    assert OF_GUEST in step_of(node.start_plugin(config=quick()), "FabricDegraded")
