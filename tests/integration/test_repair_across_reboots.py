"""The repair condition across reboots after which the driver loads later than ndp, as it does if a pod installs it.

A repair controller takes each status but False for a cure, and reboots the node again at the next False.
"""

import itertools

import pytest

from support.api.agent import NODE
from support.api.conditions import BOTH, REPAIR, conditions
from support.api.dra_agent import agents
from support.sim.dra import Dra
from support.sim.node import WAIT_WITH_ENVVAR, eventually

__all__ = ["agents"]

pytestmark = pytest.mark.long
APIS = ["device-plugin", "dra"]
# With the default interval of the polls, so that the first poll must find the fault.
SETTINGS = {"health": {"degraded": {"memory": "block"}}}
# The simulator's commands that cause and cure a fault of the first GPU.
FAULTS = {
    "GpuMissing": ("gpu --gpu {} --remove", "gpu --gpu {} --add"),
    "RowRemapFailed": ("set --gpu {} --remap-failure 1", "set --gpu {} --remap-failure 0"),
    "MemoryUnrepairable": ("set --gpu {} --unrepairable 1", "set --gpu {} --unrepairable 0"),
}


class Machine:
    """A node with ndp's pod. It starts healthy."""

    def __init__(self, node, agent, gpus=8, api="device-plugin", agent_args=()):
        self.node, self.agent, self.api, self.agent_args = node, agent, api, agent_args
        self.settings = SETTINGS
        node.up("dgx-h100", "--gpus", str(gpus))
        self.gpu = node.uuid(0)
        node.start_kubelet()
        self.dra = Dra(node)
        self.dra.agent = agent.link.parent
        self.start()
        self.until("True NoRepairNeeded")
        eventually((node.kubelet_dir / ".ndp-gpus").exists, "the GPUs are stored")

    def start(self):
        self.plugin = self.dra.start(f"--api={self.api}", *WAIT_WITH_ENVVAR, config=self.settings)
        self.agent.start(*BOTH, *self.agent_args)

    def restart(self, *while_off):
        """Starts a new pod after these commands of the simulator, and waits until its agent has set the condition."""
        self.agent.stop()
        self.plugin.kill()
        for file in self.agent.link.parent.glob("*.json"):
            file.unlink()
        for command in while_off:
            self.node.sim(command.format(self.gpu))
        before = conditions(self.agent)[REPAIR] | {"message": "ndp: from the last pod"}
        self.agent.api.put(NODE, status={"conditions": [before]})
        self.start()
        eventually(lambda: conditions(self.agent)[REPAIR] != before, "the new agent has set the condition")

    def reboot(self, *while_off):
        self.restart("boot", *while_off)

    def repair(self):
        return "{status} {reason}".format(**conditions(self.agent)[REPAIR])

    def until(self, wanted):
        eventually(lambda: self.repair() == wanted, f"the repair condition is {wanted}")

    def statuses(self):
        """Those of the repair condition since it was first True, in order and without repetitions.

        With DRA, a healthy node is briefly Unknown while it advertises no GPU yet. That is left out, unless it
        interrupts a False.
        """
        with self.agent.api.changed:
            seen = ["NoGpuOffered" if each["reason"] == "NoGpuOffered" else each["status"]
                    for _, _, path, node in self.agent.api.events if path == NODE
                    for each in node.get("status", {}).get("conditions", []) if each["type"] == REPAIR]
        seen = [status for status, _ in itertools.groupby(seen)]
        seen = [status for at, status in enumerate(seen)
                if status != "NoGpuOffered" or seen[at - 1:at + 2:2] == ["False", "False"]]
        return [status for status, _ in itertools.groupby(seen[seen.index("True"):])]


def broken(node, agent, reason="GpuMissing", **options):
    machine = Machine(node, agent, **options)
    machine.reboot(FAULTS[reason][0])
    machine.until(f"False {reason}")
    return machine


@pytest.mark.parametrize(("reason", "gpus", "api"), [
    *(("GpuMissing", 8, api) for api in APIS), *(("RowRemapFailed", 1, api) for api in APIS),
    ("MemoryUnrepairable", 8, "device-plugin")])
def test_false_stays_until_the_driver_shows_that_the_gpu_is_repaired(node, agents, reason, gpus, api):
    machine = broken(node, agents(), reason, gpus=gpus, api=api)
    machine.reboot("driver gone")
    assert machine.repair() == "False DriverUnavailable"
    machine.restart()
    assert machine.repair() == "False DriverUnavailable"
    machine.reboot()
    assert machine.repair() == "False DriverUnavailable"
    node.sim("driver back")
    machine.until(f"False {reason}")

    machine.reboot(FAULTS[reason][1], "driver gone --files")
    assert machine.repair() == "False DriverUnavailable"
    node.sim("driver back")
    machine.until("True NoRepairNeeded")
    assert machine.statuses() == ["True", "False", "True"]


@pytest.mark.parametrize("api", APIS)
def test_false_for_a_missing_gpu_stays_while_the_driver_initialises_the_others_slowly(node, agents, api):
    machine = broken(node, agents(), api=api)
    machine.reboot("driver gone")
    for gpu in range(1, 8):
        node.sim(f"function --function nvmlDeviceGetUUID --gpu {node.uuid(gpu)} --latency {9 - gpu}s --for 15s")
    node.sim("driver back")
    machine.until("False GpuMissing")
    assert machine.statuses() == ["True", "False"]


@pytest.mark.parametrize("api", APIS)
def test_false_for_the_only_gpu_stays_until_it_is_back(node, agents, api):
    """If no GPU answers, the agent first waits for the driver."""
    machine = broken(node, agents(), gpus=1, api=api, agent_args=["--repair-driver-wait=0s"])
    machine.agent_args = []
    machine.reboot("driver gone")
    assert machine.repair() == "False DriverUnavailable"
    machine.reboot("driver back")
    assert machine.repair() == "False DriverUnavailable"
    machine.reboot(FAULTS["GpuMissing"][1])
    machine.until("True NoRepairNeeded")
    assert machine.statuses()[-2:] == ["False", "True"] and machine.statuses().count("False") == 1


@pytest.mark.parametrize(("how", "reason", "gpus", "api"), [
    ("--error unknown", "DriverError", 8, "dra"), ("--error unknown", "DriverError", 1, "device-plugin"),
    ("--hang", "GpuHangs", 8, "device-plugin")])
def test_false_for_a_dead_gpu_that_is_still_listed_gets_no_second_timeout(node, agents, how, reason, gpus, api):
    query = "function --function nvmlDeviceGetUUID --gpu {}"
    machine = Machine(node, agents(), gpus, api)
    if how == "--hang":
        machine.settings = {"health": {"watchdog": "3s"}}
    machine.agent.stop()
    timed_out = conditions(machine.agent)[REPAIR] | {"status": "False", "reason": reason}
    machine.agent.api.put(NODE, status={"conditions": [timed_out]})
    for late in [], ["driver gone"]:
        machine.reboot(f"{query} {how}", *late)
        if late:
            node.sim("driver back")
        eventually(lambda: machine.plugin.conditions(gpu=machine.gpu, reason=reason), "the GPU is still dead", 120)
        # If no GPU answers, the driver is the first suspect.
        machine.until(f"False {reason}" if gpus > 1 else "False DriverUnavailable")
    machine.reboot(f"{query} --ok")
    machine.until("True NoRepairNeeded")
    assert machine.statuses() == ["True", "False", "True"]


@pytest.mark.parametrize("api", APIS)
def test_false_for_xid_79_ends_with_the_reboot_so_that_the_drivers_pod_can_return(node, agents, api):
    machine = Machine(node, agents(), api=api)
    node.await_events()
    node.xid(0, 79)
    machine.until("False Xid79")
    machine.reboot("driver gone")
    assert machine.repair() == "Unknown DriverUnavailable"
    node.sim("driver back")
    machine.until("True NoRepairNeeded")


@pytest.mark.parametrize(("gpus", "while_off", "before"), [
    (1, [], "True NoRepairNeeded"), (8, [FAULTS["GpuMissing"][0]], "True FewGpusBroken")],
    ids=["healthy", "fewer missing GPUs than repairGpus"])
def test_a_node_that_was_never_false_waits_for_its_driver(node, agents, gpus, while_off, before):
    machine = Machine(node, agents(), gpus, agent_args=["--repair-gpus=2"])
    machine.reboot(*while_off)
    machine.until(before)
    for _ in range(2):
        machine.reboot("driver gone")
        assert machine.repair() == "Unknown DriverUnavailable"
    node.sim("driver back")
    machine.until(before)
    assert "False" not in machine.statuses()


@pytest.mark.parametrize("label", ["gpu-driver-upgrade-state=pod-restart-required",
                                   "gpu.deploy.device-plugin=paused-for-driver-upgrade"])
def test_a_driver_upgrade_by_the_operator_ends_a_false_that_was_kept(node, agents, label):
    machine = broken(node, agents())
    machine.reboot("driver gone")
    assert machine.repair() == "False DriverUnavailable"
    name, value = label.split("=")
    machine.agent.api.put(NODE, labels={f"nvidia.com/{name}": value})
    machine.until("Unknown DriverUpgrade")


def test_a_driver_upgrade_without_a_reboot_ends_the_false(node, agents):
    machine = broken(node, agents())
    machine.restart("driver gone")
    machine.until("Unknown DriverUnavailable")
    node.sim("driver back")
    machine.until("False GpuMissing")


@pytest.mark.parametrize("while_off", [[], ["driver gone"]], ids=["with the driver", "without the driver"])
def test_a_release_ends_the_false(node, agents, while_off):
    machine = broken(node, agents())
    machine.reboot(*while_off)
    assert machine.repair().startswith("False")
    node.ndp("release")
    machine.until("Unknown DriverReleased")
    node.sim("driver back")
    node.ndp("resume")
    machine.until("False GpuMissing")
