"""ndp's main job on NVIDIA's real NVML and nvidia-smi, with each driver and each API."""

import pytest

from support.realdriver import BRANCHES
from support.realnvml.apis import APIS, DevicePluginApi
from support.realnvml.machine import uuid
from support.sim.node import eventually

ALL = {uuid(gpu) for gpu in range(8)}


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("branch", BRANCHES)
def test_a_gpu_leaves_after_an_xid_and_returns_after_its_reset(machine, branch, api):
    machine.boot(branch).grant_sensor_page().start_persistenced()
    served = APIS[api](machine).start()
    served.until_offered(ALL)
    held = served.start_pod("training", 2)
    assert len(held) == 2 and held < ALL

    broken = next(gpu for gpu in range(8) if uuid(gpu) not in held)
    machine.xid(broken, 48)
    served.until_offered(ALL - {uuid(broken)})
    served.plugin.until_unhealthy(uuid(broken), "Xid48")

    served.node.ndp("reset", str(broken))
    served.until_offered(ALL)
    assert [gpu.resets for gpu in machine.gpus] == [gpu == broken for gpu in range(8)]
    served.end_pod("training")
    assert len(served.start_pod("all", 8)) == 8
    assert served.plugin.stop() == 0


@pytest.mark.parametrize("branch", BRANCHES)
def test_a_reset_beside_the_persistence_daemon_restores_the_mode(machine, branch):
    machine.boot(branch, gpus=2).start_persistenced()
    served = DevicePluginApi(machine).start()
    served.until_offered(2)
    served.node.ndp("reset", "1", "--dry-run")
    assert machine.gpus[1].resets == 0

    served.node.ndp("reset", "1")
    assert machine.gpus[1].resets == 1
    assert machine.smi("--query-gpu=persistence_mode --format=csv,noheader").split() == ["Enabled", "Enabled"]
    served.until_offered(2)
    machine.stop_persistenced()
    assert "Enabled" not in machine.smi("--query-gpu=persistence_mode --format=csv")


@pytest.mark.parametrize("branch", BRANCHES)
def test_a_lost_gpu_takes_no_other_also_at_the_next_start(machine, branch):
    served = DevicePluginApi(machine.boot(branch)).start()
    served.until_offered(ALL)
    eventually(lambda: machine.kernel.listeners(3), "ndp listens")
    machine.lose(3)
    served.until_offered(ALL - {uuid(3)})

    assert served.plugin.stop() == 0
    served.until_offered(0)
    served.start().until_offered(ALL - {uuid(3)})
    assert len(served.start_pod("rest", 7)) == 7
