"""What ndp asks the kernel while nothing happens. Each call takes locks that the pods' programs need too."""

import pytest

from support.realdriver import BRANCHES
from support.realnvml.apis import DevicePluginApi
from support.realnvml.machine import uuid
from support.sim.node import eventually

# A node has 30 s for both.
INTERVALS = {"rescanInterval": "1s", "health": {"polling": {"interval": "1s"}}}
POLLS = 20


@pytest.mark.long
@pytest.mark.parametrize(("devices", "layout", "most"), [(8, None, 178), (8, "all-disabled", 178), (56, None, 1500),
                                                       (56, "all-1g.10gb", 1500)],
                         ids=["whole GPUs", "whole GPUs with a layout", "MIG", "MIG with a layout"])
@pytest.mark.parametrize("branch", BRANCHES)
def test_kernel_calls_for_each_poll_and_scan_of_eight_gpus(machine, branch, devices, layout, most):
    machine.boot(branch)
    if devices == 56:
        machine.partition("0,1,2,3,4,5,6,7", ",".join(["1g.10gb"] * 7))
    settings = INTERVALS | ({"mig": {"layout": layout}} if layout else {})
    served = DevicePluginApi(machine).start("--mig-strategy=mixed", config=settings)
    served.until_offered(devices)
    machine.until_polled(7, 5)
    calls, reads = machine.kernel.calls, machine.gpus[7].temperature_reads
    machine.until_polled(7, POLLS)
    each = (machine.kernel.calls - calls) / (machine.gpus[7].temperature_reads - reads)
    print(f"{each:.0f} kernel calls for each poll and scan")
    assert 0 < each <= most


@pytest.mark.long
@pytest.mark.parametrize("branch", BRANCHES)
def test_a_link_that_goes_down_without_an_xid_is_noticed(machine, branch):
    served = DevicePluginApi(machine.boot(branch, gpus=2)).start(config={"health": {"polling": {"interval": "300ms"}}})
    served.until_offered(2)
    machine.until_polled(1, 5)
    machine.gpus[1].links_down = 2
    eventually(lambda: served.plugin.conditions(reason="NvLinkDown", gpu=uuid(1)), "the links are missed")
    machine.gpus[1].links_down = 0
    eventually(lambda: not served.plugin.conditions(reason="NvLinkDown"), "they are back")
