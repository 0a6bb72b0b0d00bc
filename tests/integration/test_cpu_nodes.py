"""With failOnInitError off, a node without a GPU is not in trouble, but one that may have a GPU is."""

import shutil

import pytest

from support.api.agent import NODE, agent
from support.sim.node import eventually
from support.sim.node_kinds import put
from support.sim.pci import put_on_bus

__all__ = ["agent"]

BUS = "sys/bus/pci/devices"
BRIDGE = {f"{BUS}/0000:00:00.0/vendor": "0x8086\n"}
LAST_ANSWER = "\nndp_driver_last_answer_timestamp_seconds "  # NdpDriverSilent needs it


def start(node, *args):
    return node.start_plugin("--fail-on-init-error=false", *args, config={"health": {"grace": "1ms"}})


def until_alerting(plugin):
    eventually(lambda: plugin.conditions(reason="DriverUnavailable", blocks=True), "the driver is missed")
    assert LAST_ANSWER in plugin.get("/metrics")[1]


@pytest.mark.parametrize("option", ["--device-list-strategy=envvar", "--api=dra", "--mig-layout=all-1g.10gb"])
def test_a_cpu_node_is_quiet_until_it_gets_a_gpu(agent, node, option):
    node.up("none")
    put(node.root, BRIDGE)
    node.start_kubelet()
    agent.start("--node-condition")
    plugin = start(node, f"--agent-dir={agent.link.parent}", option)
    (health,) = eventually(lambda: agent.api.objects[NODE].get("status", {}).get("conditions"), "the agent reports")
    assert health["status"] == "Unknown" and "no NVIDIA GPU" in health["message"]
    eventually(lambda: plugin.get("/readyz")[0] == 200, "the pod is ready")
    assert [(each["reason"], each["blocks"]) for each in plugin.conditions()] == [("DriverUnavailable", False)]
    assert plugin.status()["summary"] == "No GPUs."
    assert LAST_ANSWER not in plugin.get("/metrics")[1] and not agent.events()

    put_on_bus(node, "0000:f0:00.0")
    until_alerting(plugin)
    agent.until_event("n1", "DriverUnavailable", "install")


@pytest.mark.parametrize("files", [
    {}, BRIDGE | {f"{BUS}/0000:01:00.0/class": "0x030200\n"}, BRIDGE | {"etc/nv_tegra_release": ""},
    BRIDGE | {"usr/lib/wsl/lib/libdxcore.so": ""}], ids=["hidden bus", "unreadable device", "Tegra", "WSL"])
def test_a_node_that_may_have_a_gpu_alerts(node, files):
    node.up("none")
    put(node.root, files)
    node.start_kubelet()
    until_alerting(start(node, "--device-discovery-strategy=nvml"))


def test_a_node_whose_gpus_have_all_left_the_bus_alerts(node):
    assert node.serve("pcie-t4", 4).stop() == 0
    node.sim("boot")
    node.sim("driver gone")
    shutil.rmtree(node.root / BUS)
    put(node.root, BRIDGE)
    until_alerting(start(node))
