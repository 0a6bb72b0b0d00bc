"""The plugin counts the node's pods, and the agent labels a node that is at its pod limit."""

import json

import pytest

from support.api.agent import FEATURE, NODE, agent
from support.api.labels import labels, start
from support.sim.node import eventually

__all__ = ["agent"]

FULL, COUNT = "nvidia.com/ndp.full", "nvidia.com/gpu.count"


def set_limit(agent, pods, version="v1.37.0"):
    with agent.api.changed:
        agent.api.answer("PATCH", NODE, {}, {
            "status": {"allocatable": {"pods": str(pods)}, "nodeInfo": {"kubeletVersion": version}}})


def write_count(agent, **count):
    agent.hold_lock_of_plugin()
    new = agent.link.parent / "plugin.new"
    new.write_text(json.dumps({"version": 1, "started": "2027-01-01T00:00:00Z", "driver": "works"} | count))
    new.rename(agent.link.parent / "plugin.json")


def until_labels(agent, is_full, others):
    wanted = others | ({FULL: agent.api.objects[NODE]["metadata"]["uid"]} if is_full else {})
    eventually(lambda: labels(agent.api) == wanted, f"the node has {wanted}")


def test_the_label_follows_the_count_and_the_limit(agent):
    agent.write()
    set_limit(agent, 3)
    start(agent)
    for pods, is_full in (3, True), (2, False), (4, True):
        write_count(agent, pods=pods)
        until_labels(agent, is_full, {COUNT: "8"})
    # Node Feature Discovery would keep the label after the agent has removed it.
    assert FULL not in eventually(lambda: agent.api.objects[FEATURE]["spec"]["labels"], "there is a NodeFeature")
    for limit, version, is_full in (5, "v1.37.0", False), (4, "v1.34.0", True), (4, "v1.33.9", False):
        set_limit(agent, limit, version)
        until_labels(agent, is_full, {COUNT: "8"})


def test_a_new_pod_keeps_the_label_until_it_has_counted(agent):
    agent.write()
    set_limit(agent, 3)
    write_count(agent, pods=3)
    start(agent)
    until_labels(agent, True, {COUNT: "8"})
    agent.stop()
    write_count(agent)
    agent.write({"gpu.count": "7"})
    start(agent, "ndp-2")
    until_labels(agent, True, {COUNT: "7"})
    write_count(agent, pods=2)
    until_labels(agent, False, {COUNT: "7"})


def test_without_a_driver_only_this_label_changes(agent):
    agent.write()
    set_limit(agent, 3)
    start(agent)
    until_labels(agent, False, {COUNT: "8"})
    agent.stop()
    (agent.link.parent / "node.json").unlink()
    start(agent, "ndp-2")
    for pods in 3, 2:
        write_count(agent, pods=pods)
        until_labels(agent, pods == 3, {COUNT: "8"})


@pytest.mark.long
@pytest.mark.parametrize("driver", ["works", "gone"])
def test_the_plugin_counts_the_pods_that_the_kubelet_lists(node, agent, driver):
    agent.serve()
    node.allocate(1, pod="a")
    node.allocate(1, pod="b")
    if driver == "gone":
        node.sim("driver gone")
    set_limit(agent, 2)
    start(agent)
    eventually(lambda: FULL in labels(agent.api), "the node is full")
    assert json.loads((agent.link.parent / "plugin.json").read_text())["pods"] == 2
