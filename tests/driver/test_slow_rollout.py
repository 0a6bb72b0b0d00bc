"""A new pod starts beside an old one, and the driver is slow to answer it."""

import pytest

from support.realnvml.apis import DevicePluginApi
from support.sim.last_release import last_release, with_last_release
from support.sim.node import eventually

pytestmark = pytest.mark.long
SINGLE = "--mig-strategy=single"
# Of each call to the firmware. The first scan then takes about a minute, and reports without the last GPU.
DELAYS_MS = [10] * 7 + [80]


def is_ready(plugin):
    return plugin.get("/readyz")[0] == 200


@with_last_release
def test_an_upgrade_on_a_slow_driver_withholds_none_of_56_mig_devices(machine):
    machine.boot("550")
    machine.partition("0,1,2,3,4,5,6,7", ",".join(["1g.10gb"] * 7))
    with last_release():
        old = DevicePluginApi(machine).start(SINGLE)
    old.until_offered(56)
    eventually(lambda: old.plugin.status()["driver"]["linksRead"], "the links are read", pause=0.1)
    node, before = old.node, len(old.node.lists())
    for gpu, delay_ms in zip(machine.gpus, DELAYS_MS, strict=True):
        gpu.delay_ms = delay_ms
    new = node.start_plugin(SINGLE)
    eventually(lambda: is_ready(new) and len(node.lists()) > before, "the new pod has taken over", 180, pause=0.1)
    assert "a GPU is slow to answer" in new.log()
    assert old.plugin.stop() == 0
    machine.until_polled(0)
    assert {(each["healthy"], len(each["devices"])) for each in node.lists()[before:]} == {(56, 56)}


@pytest.mark.release
def test_a_rollout_ends_although_a_gpu_hangs(node):
    """With the simulator, because there a call that hangs holds no lock. The watchdog does not end the wait."""
    patient = {"health": {"watchdog": "1h"}}
    node.serve("pcie-t4", 4, config=patient)
    node.sim("gpu --gpu 3 --state hung")
    new = node.start_plugin(config=patient)
    eventually(lambda: new.status()["unreadableGpus"], "the scan has continued without that GPU")
    assert not is_ready(new)
    eventually(lambda: is_ready(new), "the new pod is ready", 180, pause=0.1)
    assert node.plugins[0].stop() == 0
    node.wait_for(allocatable=3)
