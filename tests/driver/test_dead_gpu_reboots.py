"""The repair condition of a node with a dead GPU that the real NVML may still list.

A boot is simulated: ndp's programs are killed, and the boot ID changes. A late driver has no library at first.
"""

import errno
import itertools
import pathlib
import uuid as uuids
from collections.abc import Iterator

import pytest

from support.api.agent import NODE, Agent
from support.api.conditions import BOTH, REPAIR, conditions
from support.realnvml import isolation, kernel
from support.realnvml.machine import LIBRARIES, RELEASE, SLOW_BRANCHES, WORK, Machine, uuid, write
from support.sim.node import WAIT_WITH_ENVVAR, eventually

pytestmark = pytest.mark.long
TROUBLES = [
    pytest.param({"open_error": errno.EIO}, id="it does not open"),
    pytest.param({"failure": kernel.TIMEOUT}, id="its firmware fails"),
    pytest.param({"failure": kernel.TIMEOUT, "delay_ms": 2000}, id="its firmware times out", marks=RELEASE),
]


@pytest.fixture
def agent(machine: Machine, tmp_path: pathlib.Path) -> Iterator[Agent]:
    made = Agent(tmp_path, None)
    yield made
    made.close()
    made.api.stop()


@pytest.mark.parametrize("trouble", TROUBLES)
@pytest.mark.parametrize("branch", SLOW_BRANCHES)
def test_false_stays_through_three_boots_and_ends_with_the_repair(machine, agent, branch, trouble):
    node = machine.boot(branch, gpus=2).node()
    boot_id = write(WORK / "boot_id", "")
    isolation.mount(boot_id, "/proc/sys/kernel/random/boot_id", flags=isolation.BIND)

    def repair():
        return "{status} {reason}".format(**conditions(agent)[REPAIR])

    def statuses():
        with agent.api.changed:
            seen = [each["status"] for _, _, path, stored in agent.api.events if path == NODE
                    for each in stored.get("status", {}).get("conditions", []) if each["type"] == REPAIR]
        return [status for status, _ in itertools.groupby(seen)]

    def power_off():
        agent.process.kill()
        agent.process.wait()
        agent.process = None
        node.plugins[-1].kill()
        for file in agent.link.parent.glob("*.json"):
            file.unlink()

    def boot(wait="15m"):
        boot_id.write_text(f"{uuids.uuid4()}\n")
        node.start_plugin(f"--agent-dir={agent.link.parent}", *WAIT_WITH_ENVVAR)
        agent.start(*BOTH, f"--repair-driver-wait={wait}")

    def forget_message():
        agent.api.put(NODE, status={"conditions": [conditions(agent)[REPAIR] | {"message": "ndp: of the last boot"}]})

    def until_blamed():
        """The agent has read a report of this boot in which the driver works, and only the dead GPU does not."""
        def is_blamed():
            is_new = "last boot" not in conditions(agent)[REPAIR]["message"]
            return is_new and repair().startswith("False") and repair() != "False DriverUnavailable"

        eventually(is_blamed, "a repair is requested for the GPU", 120)
        node.plugins[-1].until_healthy(uuid(0))
        print(repair())

    boot()
    eventually(lambda: repair() == "True NoRepairNeeded", "the node is healthy")
    eventually((node.kubelet_dir / ".ndp-gpus").exists, "the GPUs are stored")
    power_off()
    for field, value in trouble.items():
        setattr(machine.gpus[1], field, value)
    boot(wait="5s")
    until_blamed()
    before = statuses()

    for is_late in False, True, False:
        power_off()
        forget_message()
        libraries = list(LIBRARIES.glob("libnvidia-ml.so*")) if is_late else []
        for file in libraries:
            file.rename(file.with_name(f"late-{file.name}"))
        boot()
        if is_late:
            eventually(lambda: repair() == "False DriverUnavailable", "ndp waits for the driver")
        for file in libraries:
            file.with_name(f"late-{file.name}").rename(file)
        until_blamed()
        assert statuses() == before

    power_off()
    machine.gpus[1].heal()
    boot()
    eventually(lambda: repair() == "True NoRepairNeeded", "the node is repaired")
    assert statuses() == [*before, "True"]
