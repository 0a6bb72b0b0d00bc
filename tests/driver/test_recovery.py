"""The real NVML keeps errors and caches answers. ndp must still follow what the GPUs do."""

import errno
import json
import subprocess

import pytest

from support.realdriver import BRANCHES
from support.realnvml import kernel
from support.realnvml.apis import DevicePluginApi
from support.realnvml.machine import WORK, uuid
from support.sim.node import BIN, GPU, LIMIT_S, eventually

pytestmark = pytest.mark.parametrize("branch", BRANCHES)
QUICK = {"rescanInterval": "1s", "health": {"grace": "2s", "polling": {"interval": "1s"},
                                            "recovery": {"holdOff": "2s", "probeInterval": "300ms"}}}


@pytest.mark.long
@pytest.mark.parametrize("trouble", [{"failure": kernel.TIMEOUT}, {"open_error": errno.EIO}, {"drained": True}],
                         ids=["its firmware fails", "it does not open", "it is drained"])
def test_a_gpu_that_fails_at_the_start_returns_by_itself(machine, branch, trouble):
    ((field, value),) = trouble.items()
    setattr(machine.boot(branch, gpus=3).gpus[1], field, value)
    served = DevicePluginApi(machine).start(config=QUICK)
    served.until_offered({uuid(0), uuid(2)})
    setattr(machine.gpus[1], field, 0)
    served.until_offered(3)


@pytest.mark.long
def test_a_start_of_the_driver_that_ends_after_the_watchdog_counts(machine, branch):
    """Without persistence mode, nvmlInit starts each GPU."""
    for gpu in machine.boot(branch, gpus=2).gpus:
        gpu.start_delay_ms = 4000
    served = DevicePluginApi(machine).start("--fail-on-init-error=false", config={"health": {"watchdog": "3s"}})
    served.until_offered(2)


@pytest.mark.long
@pytest.mark.parametrize("mig", [False, True], ids=["whole GPUs", "MIG"])
def test_lost_gpus_keep_their_shape_and_labels(machine, branch, mig):
    machine.boot(branch, gpus=2)
    if mig:
        machine.partition("0,1", "3g.40gb,3g.40gb")
    (WORK / "agent").mkdir()
    served = DevicePluginApi(machine).start("--mig-strategy=mixed", f"--agent-dir={WORK}/agent", config=QUICK)
    served.until_offered(4 if mig else 2)

    def shape():
        resources = served.node.resources()
        return served.plugin.status()["labels"], {name: resources[name]["capacity"] for name in resources}

    before = shape()
    assert before[0][f"{GPU}.memory"]
    machine.lose(0)
    served.until_offered(2 if mig else 1)
    machine.until_polled(1, 3)
    assert shape() == before
    machine.lose(1)
    served.until_offered(0)
    eventually(lambda: served.plugin.conditions(gpu=uuid(1)), "the loss is known")
    assert shape() == before


@pytest.mark.long
def test_the_only_gpu_is_reported_as_lost_and_not_as_trouble_of_the_driver(machine, branch):
    served = DevicePluginApi(machine.boot(branch, gpus=1)).start("--v=4", config=QUICK)
    served.until_offered(1)
    machine.until_polled(0, 2)
    machine.lose(0)
    for restart in False, True:
        if restart:
            assert served.plugin.stop() == 0
            served.start("--v=4", config=QUICK)
        enough = served.plugin.log().count("why=interval") + (13 if restart else 3)  # a retry would follow 10
        eventually(lambda scans=enough: served.plugin.log().count("why=interval") >= scans, "it scans", pause=0.2)
        assert served.plugin.conditions(gpu=uuid(0), remedy="reboot")
        assert not served.plugin.conditions(reason="DriverUnavailable")
        assert "driver session refreshed" not in served.plugin.log()


@pytest.mark.long
def test_clearing_a_repaired_gpu_brings_it_back_and_leaves_other_faults(machine, branch):
    served = DevicePluginApi(machine.boot(branch, gpus=3)).start(config=QUICK)
    served.until_offered(3)
    machine.xid(2, 48)
    served.plugin.until_unhealthy(uuid(2), "Xid48")
    machine.lose(1)
    machine.gpus[1].open_error = errno.EIO
    served.plugin.until_unhealthy(uuid(1), "GpuLost")
    assert served.plugin.stop() == 0
    # Driver 535 still counts a GPU that it cannot open.
    served.start(config=QUICK).plugin.until_unhealthy(uuid(1), "DriverError" if branch == "535" else "GpuMissing")
    machine.gpus[1].heal()
    assert "still missing" not in served.node.ndp("health", "clear", uuid(1))
    served.until_offered({uuid(0), uuid(1)})
    assert served.plugin.conditions(reason="Xid48", gpu=uuid(2))


def test_a_field_that_this_driver_lacks_is_not_a_failure(machine, branch):
    machine.boot(branch, gpus=1)
    inventory = subprocess.check_output([BIN / "ndp", "inventory", "--driver-root-ctr-path=/"], timeout=LIMIT_S)
    health = json.loads(inventory)["gpus"][0]["health"]
    assert health["temperature"] == 40 and not health.get("failures")


@pytest.mark.long
def test_a_release_ends_the_slow_queries_of_a_scan(machine, branch):
    served = DevicePluginApi(machine.boot(branch)).start(config={"health": {"polling": {"interval": "1s"}}})
    served.until_offered(8)
    served.node.ndp("release")
    for gpu in machine.gpus:
        gpu.delay_ms = 30
    served.node.ndp("resume")
    eventually(lambda: served.plugin.log().count("driver session opened") == 2, "the slow scan has begun")
    assert "released the driver" in served.node.ndp("release")
    for gpu in machine.gpus:
        gpu.delay_ms = 0
    served.node.ndp("resume")
    machine.until_polled(7, 1)
    served.until_offered(8)
    assert not served.plugin.conditions(blocks=True)
    machine.xid(3, 48)
    served.until_offered(7)
