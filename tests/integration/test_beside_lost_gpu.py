"""While a GPU is lost, ndp opens /dev/nvidia-uvm to see whether CUDA still starts on the others."""

import errno
import json
import os

import pytest

from support.api.agent import NODE, agent
from support.sim.dra import EVICT_ANY_AGE
from support.sim.node import BIN, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance

__all__ = ["agent"]

REASON = "BesideLostGpu"
UVM = {"LD_PRELOAD": str(BIN / "libndp-sim-uvm.so")}


def up(node):
    KINDS["k3s with the toolkit"].up(node)
    node.sim("set --recovery-action -1")  # as with drivers before 565


def start(node, api="device-plugin", *args, env=UVM):
    return Instance(node, api, "--device-list-strategy=auto", *args, config=quick(), env=env)


def lose(node, ndp, offered=3):
    node.sim("gpu --gpu 3 --state lost")
    ndp.plugin.until_unhealthy(node.uuid(3))
    ndp.serve(offered)


def polls(node):
    node.until_called("nvmlDeviceGetTemperature", 12)


@pytest.mark.parametrize("api", APIS)
def test_the_others_are_withheld_from_the_error_of_uvm_until_the_reboot(node, api):
    up(node)
    ndp = start(node, api, *EVICT_ANY_AGE).serve(4)
    ndp.admit("runs", "gpu-0")
    lose(node, ndp)
    node.sim("driver uvm-error")
    ndp.serve(0)
    status = ndp.plugin.status()
    assert [(gpu["state"], gpu["faulty"]) for gpu in status["gpus"]] == [
        *[("needs a reboot", False)] * 3, ("needs a reboot", True)]
    said = " ".join(node.ndp("status").split())
    assert "CUDA does not start until the node is rebooted" in said and "wait" not in said
    assert not ndp.dra or ndp.dra.taints()["gpu-0"] == [f"unhealthy={REASON}:NoSchedule"]

    ndp.plugin.stop()
    seen = len(node.lists())
    ndp = start(node, api).serve(0)
    eventually(lambda: ndp.plugin.conditions(reason=REASON) and ndp.plugin.get("/readyz")[0] == 200, "it is ready")
    assert not any(each["healthy"] for each in node.lists()[seen:])

    ndp.plugin.stop()
    node.sim("boot")
    start(node, api).serve(4)


def test_an_error_without_a_lost_gpu_withholds_nothing(node):
    up(node)
    node.sim("driver uvm-error")
    ndp = start(node).serve(4)
    node.await_events()
    node.xid(0, 48)
    ndp.plugin.until_unhealthy(node.uuid(0))
    polls(node)
    assert ndp.offered() == 3
    lose(node, ndp, offered=0)


@pytest.mark.parametrize("how", ["clear", "exclude"])
def test_the_others_stay_withheld_until_uvm_opens_again(node, how):
    up(node)
    lost = node.uuid(3)
    ndp = start(node).serve(4)
    node.sim("driver uvm-error")
    lose(node, ndp, offered=0)
    seen = len(node.lists())
    if how == "clear":
        node.sim("gpu --gpu 3 --state ok")
        node.ndp("health", "clear", "all")
    else:
        node.write_config(quick() | {"devices": {"exclude": [lost]}})
    eventually(lambda: not ndp.plugin.conditions(gpu=lost, blocks=True), "no GPU counts as lost")
    polls(node)
    assert ndp.plugin.conditions(reason=REASON) and ndp.offered() == 0
    assert not any(each["healthy"] for each in node.lists()[seen:])

    node.sim("driver upgrade", "--version", "575.57.08")  # that reloads the module
    ndp.serve(4 if how == "clear" else 3)


@pytest.mark.parametrize("state", ["unlisted", "unreadable"])
def test_a_gpu_that_was_lost_before_the_start_counts_too(node, state):
    up(node)
    if state == "unlisted":
        earlier = start(node).serve(4)
        eventually((node.kubelet_dir / ".ndp-gpus").exists, "the GPUs are stored")
        earlier.plugin.stop()
        node.sim("gpu --gpu 3 --remove")
    else:
        node.sim("function --function nvmlDeviceGetUUID --gpu 3 --error unknown")
    node.sim("driver uvm-error")
    ndp = start(node)
    eventually(lambda: ndp.plugin.conditions(reason=REASON), "the other GPUs are withheld")
    ndp.serve(0)


def replace_node_of_uvm(node):
    """dev.list still has it."""
    path = node.root / "dev/nvidia-uvm"
    path.unlink(missing_ok=True)
    return path


def test_the_refusal_ends_with_the_module(node):
    """Only a GPU container's hook may load the module again, so no open succeeds before that."""
    up(node)
    ndp = start(node).serve(4)
    node.sim("driver uvm-error")
    lose(node, ndp, offered=0)
    node.remove_device("/dev/nvidia-uvm")
    eventually(lambda: not ndp.plugin.conditions(reason=REASON), "the other GPUs are no longer withheld for it")


def is_being_opened(fifo):
    """If so, that open returns."""
    try:
        os.close(os.open(fifo, os.O_WRONLY | os.O_NONBLOCK))
    except OSError as error:
        assert error.errno == errno.ENXIO
        return False
    return True


def test_an_open_that_hangs_changes_nothing_and_none_begins_while_the_driver_is_released(node):
    up(node)
    fifo = replace_node_of_uvm(node)
    os.mkfifo(fifo)
    ndp = start(node, env={}).serve(4)
    polls(node)
    assert not is_being_opened(fifo)
    lose(node, ndp)
    ndp.plugin.stop()
    ndp = start(node, env={}).serve(3)
    node.ndp("health", "fence", "0", "--reason=the loop runs")
    ndp.serve(2)
    eventually(lambda: is_being_opened(fifo), "the open has waited")

    node.ndp("release")
    ndp.plugin.stop()
    ndp = start(node, env={}).serve(2)
    assert not is_being_opened(fifo)
    node.ndp("resume")
    eventually(lambda: is_being_opened(fifo), "it opens the file again")


def test_an_open_that_succeeds_is_repeated_before_the_next_poll(node):
    """nvidia-uvm can fail some seconds after the loss, when the GPU's program ends."""
    up(node)
    fifo = replace_node_of_uvm(node)
    os.mkfifo(fifo)
    ndp = Instance(node, "device-plugin", "--device-list-strategy=auto", config=quick(polling={"interval": "1h"}))
    ndp.serve(4)
    node.await_events()
    node.xid(3, 79)
    eventually(lambda: is_being_opened(fifo), "the first open succeeds")
    os.mkfifo(node.dir / "next")
    (node.dir / "next").rename(fifo)  # the first open may still hold the other one
    eventually(lambda: is_being_opened(fifo), "it opens the file again")


def test_another_error_changes_nothing(node):
    up(node)
    replace_node_of_uvm(node)
    ndp = start(node, env={}).serve(4)
    lose(node, ndp)
    polls(node)
    assert ndp.offered() == 3 and not ndp.plugin.conditions(reason=REASON)


def test_it_requests_no_repair_and_evicts_no_pod(node, agent):
    up(node)
    ndp = start(node, "device-plugin", f"--agent-dir={agent.link.parent}").serve(4)
    lose(node, ndp)
    ndp.admit("runs", "")
    node.sim("driver uvm-error")
    ndp.serve(0)
    file = agent.link.parent / "node.json"
    (condition,) = eventually(lambda: [each for each in json.loads(file.read_text())["conditions"]
                                       if each["reason"] == REASON], "the agent is told")
    assert "evictAt" not in condition
    agent.start("--repair-condition=GpusRepaired", "--repair-gpus=2", "--evict")
    agent.until_event("n1", REASON, "reboot")
    (verdict,) = eventually(lambda: agent.api.objects[NODE]["status"]["conditions"], "the agent has a verdict")
    assert (verdict["status"], verdict["reason"]) == ("Unknown", "NoGpuOffered")
    assert not [each for each in agent.api.requests if "DELETE" in str(each)]


def test_kubectl_ndp_says_that_the_node_needs_a_reboot(node, fleet):
    up(node)
    ndp = start(node).serve(4)
    lose(node, ndp)
    ndp.admit("runs", "")
    node.sim("driver uvm-error")
    ndp.serve(0)
    eventually(lambda: "default/runs" in node.ndp("status"), "the plugin knows the pod", pause=0.2)
    fleet.add_node("n1", 4, 0)
    fleet.add_plugin("n1", **ndp.plugin.status())
    fleet.add_pod("default/runs", "n1")
    fleet.api.objects["/api/v1/namespaces/default/pods/runs"]["metadata"]["uid"] = "runs"
    row = fleet.nodes()["n1"]
    assert (row["broken"], row["waiting"]) == (4, 0)
    for said in fleet.run(), fleet.run("why", "default/runs"):
        said = " ".join(said.split())
        assert "nvidia-uvm refuses new programs" in said and "reboot the node" in said, said
        assert "wait" not in said, said
