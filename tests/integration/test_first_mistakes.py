"""The commonest mistakes of a first install show in `kubectl ndp`, with what the real plugin says."""

import pytest

from support.api.agent import agent
from support.api.fleet import Fleet
from support.sim.node import eventually

__all__ = ["agent"]
IGNORED = "unknown key health.autoReset (line 2): did you mean health.recovery.autoReset?"


@pytest.fixture
def fleet(tmp_path_factory):
    fleet = Fleet(tmp_path_factory.mktemp("fleet"), with_kubectl=False)
    yield fleet
    fleet.api.stop()


def test_no_node_has_the_label(fleet):
    fleet.api.put("/api/v1/nodes/n1", status={"capacity": {"cpu": "4"}})
    lines = fleet.run().splitlines()
    assert lines[0].startswith("No node has a GPU label")
    assert "  kubectl label node NODE nvidia.com/gpu.present=true" in lines


@pytest.mark.parametrize(("root", "where"), [("proc", "on this node"), ("not-mounted", "in this container")])
def test_the_node_has_no_driver(fleet, node, root, where):
    node.up()
    node.start_kubelet()
    plugin = node.start_plugin("--wait-for-driver", driver_root=root)
    eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "it has looked")
    fleet.add_node("n1", gpus=0, healthy=0)
    fleet.add_plugin("n1", **plugin.status())
    why = fleet.nodes()["n1"]["why"]
    assert why.startswith(f"NVIDIA's driver was not found {where}. ")
    assert "Next step: install NVIDIA's driver" in why and "kubectl ndp node n1 doctor" in why


def test_an_ignored_key_shows_in_the_fleet_and_in_one_event(fleet, agent):
    plugin = agent.serve({"health": {"autoReset": True}, "rescanIntervall": "9s"})
    agent.start_as_in_chart()
    assert agent.until_event("n1", "ConfigWarning", IGNORED, "rescanIntervall")[:2] == (1, "Warning")
    agent.start_as_in_chart()
    agent.node.xid(0, 48)
    agent.until_event("n1", "Xid48", "GPU 0")
    assert agent.events()["n1", "ConfigWarning"][0] == 1

    # In a large fleet, one node of each configuration is asked.
    for i in range(40):
        fleet.add_node(f"n{i}", labels={"nvidia.com/device-plugin.config": "b"} if i == 7 else {})
    fleet.add_plugin("n7", conditions=plugin.conditions(reason="ConfigWarning"))
    fleet.add_plugin("n0", conditions=[{"reason": "ConfigWarning", "message": "it waits", "remedy": "wait"}])
    printed = fleet.run()
    assert printed.splitlines()[1].endswith(f"configuration warning: {IGNORED} (and 1 more)")
    assert "it waits" not in printed
