"""The repair condition while ndp's pod is replaced without the driver, and while that driver returns."""

import json
import pathlib

import pytest

from support.api.conditions import BOTH, REPAIR, conditions, history, until
from support.api.dra_agent import agents
from support.sim.dra import Dra
from support.sim.last_release import LAST_RELEASE, last_release, with_last_release
from support.sim.node import WAIT_WITH_ENVVAR, eventually, quick
from support.sim.smi import Smi

__all__ = ["agents"]

pytestmark = pytest.mark.long
APIS = ["device-plugin", "dra"]
INIT = "function --function nvmlInitWithFlags"
MISMATCH = f"{INIT} --error 18"  # the library and the kernel module have different versions
SETTINGS = quick(watchdog="10s", recovery={"holdOff": "1h"})


class Pod:
    """ndp's pod, with the plugin and the agent."""

    def __init__(self, node, agent, gpus, *agent_args, api="device-plugin"):
        self.node, self.agent, self.agent_args, self.api = node, agent, agent_args, api
        node.up("dgx-h100", "--gpus", str(gpus))
        node.sim("set --recovery-action -1")
        node.start_kubelet()
        self.dra = Dra(node)
        self.dra.agent = agent.link.parent
        self.start()
        if api == "dra":
            self.dra.register()
        eventually(lambda: self.plugin.get("/readyz")[0] == 200, "the plugin is ready")
        node.await_events()

    def start_plugin(self):
        self.plugin = self.dra.start(f"--api={self.api}", *WAIT_WITH_ENVVAR, config=SETTINGS)

    def start_agent(self):
        self.agent.start(*BOTH, *self.agent_args)

    def start(self):
        self.start_plugin()
        self.start_agent()

    def stop(self):
        """The next pod has an empty directory."""
        self.agent.stop()
        self.plugin.stop()
        for file in self.agent.link.parent.glob("*.json"):
            file.unlink()

    def report(self):
        return json.loads((self.agent.link.parent / "node.json").read_text())

    def until_reported(self, reason):
        eventually(lambda: reason in {each["reason"] for each in self.report()["conditions"]}, f"it reports {reason}")

    def repair(self):
        return conditions(self.agent)[REPAIR]["status"]

    def until_judged(self):
        """Waits until a new agent has set the repair condition, also to the status that it had."""
        before = conditions(self.agent)[REPAIR] | {"message": "ndp: from the last pod"}
        self.agent.api.put("/api/v1/nodes/n1", status={"conditions": [before]})
        self.start_agent()
        eventually(lambda: conditions(self.agent)[REPAIR] != before, "the new agent has set the condition")


def one_of_eight_broken(node, agent, api="device-plugin"):
    pod = Pod(node, agent, 8, "--repair-gpus=2", api=api)
    node.xid(0, 95)
    until(agent, "False Xid95", "True FewGpusBroken")
    return pod


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("agent_restarts", [False, True], ids=["new container", "new pod"])
def test_one_broken_gpu_of_eight_asks_for_no_repair(node, agents, api, agent_restarts):
    pod = one_of_eight_broken(node, agents(), api)
    assert "rememberedGpus" not in pod.report()
    (pod.stop if agent_restarts else pod.plugin.stop)()
    node.sim(MISMATCH)
    (pod.start if agent_restarts else pod.start_plugin)()
    eventually(lambda: conditions(pod.agent)[REPAIR]["reason"] == "DriverUnavailable", "the agent misses the driver")
    assert pod.report()["rememberedGpus"] == 8 and "rememberedGpus" not in pod.plugin.status()

    node.sim("function --function nvmlDeviceGetTemperature --latency 2s --for 8s")
    node.sim(f"{INIT} --ok")
    until(pod.agent, "False Xid95", "True FewGpusBroken")
    assert "False" not in history(pod.agent, REPAIR) and "rememberedGpus" not in pod.report()


def test_a_driver_that_stays_away_still_asks_for_a_repair(node, agents):
    pod = one_of_eight_broken(node, agents())
    pod.stop()
    node.sim(f"{INIT} --hang")
    pod.agent_args += ("--repair-driver-wait=3s",)
    pod.start()
    eventually(lambda: pod.repair() == "False", "the deadline has passed")
    assert conditions(pod.agent)[REPAIR]["reason"] == "DriverUnavailable"


@pytest.mark.parametrize(("gpus", "lost"), [(1, "0"), (8, "0,1")], ids=["the only GPU", "two of eight"])
@pytest.mark.parametrize("api", APIS)
def test_enough_lost_gpus_ask_for_a_repair_also_if_no_earlier_agent_did(node, agents, gpus, lost, api):
    pod = Pod(node, agents(), gpus, "--repair-gpus=2", api=api)
    pod.agent.stop()
    node.xid(lost, 79)
    eventually(lambda: len(pod.plugin.conditions(reason="Xid79")) == len(lost.split(",")), "the faults are known")
    pod.stop()
    node.sim(f"{INIT} --error 999")
    pod.start()
    eventually(lambda: pod.repair() == "False", "the node asks for a repair")
    assert conditions(pod.agent)[REPAIR]["reason"] == "Xid79" and pod.report()["rememberedGpus"] == gpus


def test_the_only_gpu_asks_for_a_repair_again_after_a_release(node, agents):
    pod = Pod(node, agents(), 1, "--repair-gpus=2")
    node.xid(0, 79)
    until(pod.agent, "False Xid79", "False Xid79")
    node.sim(f"{INIT} --error 999")
    node.ndp("release")
    eventually(lambda: conditions(pod.agent)[REPAIR]["reason"] == "DriverReleased", "the release is reported")
    pod.stop()
    pod.start()
    pod.until_reported("Xid79")
    node.ndp("resume")
    eventually(lambda: pod.repair() == "False", "the node asks for a repair")


def test_false_for_a_fault_and_a_missing_gpu_stays_while_nvml_fails(node, agents):
    pod = one_of_eight_broken(node, agents())
    pod.stop()
    node.sim("gpu --gpu 5 --remove")
    pod.start()
    eventually(lambda: pod.repair() == "False", "the missing GPU counts")
    pod.stop()
    node.sim(MISMATCH)
    pod.start_plugin()
    pod.until_reported("DriverUnavailable")
    pod.until_judged()
    assert pod.repair() == "False"


@with_last_release
@pytest.mark.parametrize("old", ["agent", "plugin"])
def test_beside_the_last_release_one_broken_gpu_of_eight_asks_for_no_repair(node, agents, monkeypatch, old):
    pod = one_of_eight_broken(node, agents())
    pod.stop()
    node.sim(MISMATCH)
    if old == "agent":
        monkeypatch.setattr("support.api.agent.BIN", pathlib.Path(LAST_RELEASE, "build/release/bin"))
        pod.start()
    else:
        with last_release():
            pod.start()
    eventually(lambda: conditions(pod.agent)[REPAIR]["reason"] == "DriverUnavailable", "the agent misses the driver")
    node.sim(f"{INIT} --ok")
    until(pod.agent, "False Xid95", "True FewGpusBroken")
    assert "False" not in history(pod.agent, REPAIR)


def waiting_reset(node, agent, gpus, *agent_args, outage="driver gone"):
    """A requested reset has waited for a pod, which has terminated while ndp restarted without the driver."""
    pod = Pod(node, agent, gpus, *agent_args)
    node.wait_for(allocatable=gpus)
    node.allocate(gpus, pod="train")
    node.ndp("reset", "0", "--no-wait")
    node.xid(0, 48)
    until(agent, "False Xid48", "True NoRepairNeeded")
    node.sim(outage)
    pod.stop()
    node.do("release", pod="train")
    pod.start_plugin()
    pod.until_reported("DriverUnavailable")
    pod.until_judged()
    assert "False" not in history(agent, REPAIR)
    return pod


def answer_slowly(node, gpus):
    """As without persistence mode, when the driver initialises one GPU after the other."""
    for gpu in reversed(range(gpus)):
        node.sim(f"function --function nvmlDeviceGetUUID --gpu {gpu} --latency {gpu + 2}s --for 15s")


def test_a_waiting_reset_asks_for_no_repair_while_a_new_driver_starts_slowly(node, agents):
    pod = waiting_reset(node, agents(), 8)
    node.sim("log", "--message", "NVRM: loading NVIDIA UNIX x86_64 Kernel Module")
    answer_slowly(node, 8)
    node.sim("driver back")
    eventually(lambda: len(pod.plugin.status()["gpus"]) == 8 and not pod.plugin.conditions(), "it is cured", 180)
    until(pod.agent, "True NoFaults", "True NoRepairNeeded")
    assert "False" not in history(pod.agent, REPAIR)


def test_a_waiting_reset_runs_once_when_nvml_returns_slowly(node, agents):
    pod = waiting_reset(node, agents(), 8, outage=MISMATCH)
    smi = Smi(node)
    answer_slowly(node, 8)
    node.sim(f"{INIT} --ok")
    eventually(lambda: smi.resets() and not pod.plugin.conditions(), "the GPU is repaired", 180)
    node.wait_for(allocatable=8)
    assert [worked for _, worked in smi.resets()] == [True] and "False" not in history(pod.agent, REPAIR)


@pytest.mark.parametrize("how", ["--error 999", "--hang"])
def test_a_waiting_reset_asks_for_a_repair_if_the_new_driver_lists_no_gpu(node, agents, how):
    """A reset waits for at least three minutes."""
    pod = waiting_reset(node, agents(), 2, "--repair-driver-wait=20s")
    node.sim(f"function --function nvmlDeviceGetCount_v2 {how}")
    node.sim("driver back")
    eventually(lambda: pod.repair() == "False", "the wait has timed out", 300)
