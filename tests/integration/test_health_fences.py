"""GPUs that an operator has taken out of use: ndp health fence and unfence."""

import json
import shlex
from datetime import UTC, datetime, timedelta

import pytest

from support.sim.node import LASTING, eventually, logged


def test_a_fence_reaches_both_instances_and_outlasts_restarts(node):
    plugins = [node.serve(config=LASTING), node.start_plugin(config=LASTING)]
    eventually(lambda: plugins[1].get("/readyz")[0] == 200, "both serve")
    uuid = node.uuid(3)
    node.ndp("health", "fence", "3", "--reason", "RMA 4711")
    for plugin in plugins:
        plugin.until_unhealthy(uuid, "Fenced", "RMA 4711")
    node.wait_for(capacity=8, allocatable=7)
    assert node.unhealthy() == {uuid}
    plugins[0].stop()
    plugins[1].kill()
    node.sim("boot")

    lists = len(node.lists())
    plugin = node.start_plugin(config=LASTING)
    first = eventually(lambda: node.lists()[lists:], "a list")[0]
    assert [device["id"] for device in first["devices"] if device["health"] == "Unhealthy"] == [uuid]
    plugin.until_unhealthy(uuid, "Fenced", "RMA 4711")
    node.ndp("health", "unfence", "3")
    node.wait_for(capacity=8, allocatable=8)


def test_an_instance_that_has_missed_a_command_finds_it_in_the_file(node):
    """A new pod has read the file, but does not listen yet when the old pod gets the command."""
    file, fenced, lifted = node.kubelet_dir / ".ndp-health", node.dir / "fenced", node.dir / "lifted"
    old = node.serve()
    node.ndp("health", "fence", "1", "--reason=test")
    fenced.write_bytes(file.read_bytes())
    node.ndp("health", "unfence", "1")
    lifted.write_bytes(file.read_bytes())
    old.stop()
    node.wait_for(allocatable=0)
    file.unlink()
    node.start_plugin()
    node.wait_for(allocatable=8)
    fenced.rename(file)
    node.wait_for(allocatable=7)
    file.unlink()
    eventually(lambda: node.uuid(1) in file.read_text(), "the fence is saved again")
    lifted.rename(file)
    node.wait_for(allocatable=8)


def test_a_fence_may_end_by_itself_and_an_unknown_gpu_is_an_error(node):
    plugin = node.serve("pcie-t4", 4)
    assert "17" in node.ndp("health", "fence", "17", "--reason", "RMA 4711", ok=False)
    assert node.unhealthy() == set()
    uuid = node.uuid(2)
    node.ndp("health", "fence", "2", "--reason", "a short test", "--for", "3s")
    # From the lists and the log, because polling could miss a short state.
    fenced = eventually(lambda: node.lists()[1], "the list with the fence")
    assert [device["id"] for device in fenced["devices"] if device["health"] == "Unhealthy"] == [uuid]
    assert "a short test" in logged(plugin.log(), reason="Fenced")[0]
    plugin.until_healthy(uuid)
    node.wait_for(capacity=4, allocatable=4)


def test_a_fence_is_saved_again_if_its_file_is_lost(node):
    """The kubelet's folder may be deleted and made again."""
    node.serve("pcie-t4", 4, config=LASTING)
    node.ndp("health", "fence", "3", "--reason", "RMA 4711")
    state = node.kubelet_dir / ".ndp-health"
    state.unlink()
    eventually(lambda: "RMA 4711" in state.read_text(), "it is written again")


def fence_end(plugin, uuid):
    """The end of the GPU's fence in the JSON, as people are shown it."""
    [fence] = eventually(lambda: [each for each in plugin.conditions(reason="Fenced") if each["gpu"] == uuid], "fenced")
    return fence.get("until") and fence["until"][:19].replace("T", " ") + " UTC"


def test_the_end_of_a_fence_is_shown(node):
    listed = node.dir / "fences.yaml"
    listed.write_text("""
- {index: 0, expires: "2200-01-02T04:10:00+01:00"}
- {index: 1, expires: "9999-12-31T00:00:00Z"}""")
    agent = node.dir / "agent"
    agent.mkdir()
    node.up("pcie-t4", "--gpus", "4")
    node.start_kubelet()
    plugin = node.start_plugin(f"--agent-dir={agent}", config={"health": {"fencesFile": str(listed)}})
    node.wait_for(capacity=4, allocatable=2)
    before = datetime.now(UTC).replace(microsecond=0)
    said = node.ndp("health", "fence", "2", "--reason=slow", "--for=30d")
    end = fence_end(plugin, node.uuid(2))
    assert before <= datetime.fromisoformat(end.replace(" UTC", "Z")) - timedelta(days=30) <= datetime.now(UTC)
    assert said == f"fenced {node.uuid(2)}\nthe fence ends at {end}\n"
    assert fence_end(plugin, node.uuid(0)) == "2200-01-02 03:10:00 UTC"
    for gpu, until in ((0, "2200-01-02 03:10:00 UTC"), (2, end)):
        for command in (["status"], ["status", str(gpu)]):
            assert f"until {until})" in " ".join(node.ndp(*command).split())
        assert f">{until}</time>" in plugin.get("/")[1]

    # GPU 1's fence would end after the last time that a report can have.
    assert node.ndp("health", "fence", "3", "--reason=slow") == f"fenced {node.uuid(3)}\n"
    assert [fence_end(plugin, node.uuid(gpu)) for gpu in (1, 3)] == [None, None]

    def for_agent():
        return [each for each in json.loads((agent / "node.json").read_text())["conditions"] if each["blocks"]]

    eventually(lambda: len(for_agent()) == 4, "node.json has the fences")
    assert not any("until" in each for each in for_agent())


@pytest.mark.parametrize("duration", [[], ["--for=30d"]])
def test_a_shortened_fence_can_be_restored(node, duration):
    plugin = node.serve("pcie-t4", 4)
    uuid, reason = node.uuid(2), "-RMA 4711: it's $HOME's, see `ndp status`"
    node.ndp("health", "fence", "2", f"--reason={reason}", *duration)
    end = fence_end(plugin, uuid)
    lines = node.ndp("health", "fence", "2", "--reason=a short test", "--for=1h").splitlines()
    which = f"that would have ended at {end}" if duration else "without an end"
    assert lines[2:4] == [f"it replaces a fence {which}: {reason}", "to restore that fence, run:"]
    plugin.until_unhealthy(uuid, "Fenced", "a short test")
    assert lines[1] == f"the fence ends at {fence_end(plugin, uuid)}"

    program, *words = shlex.split(lines[4])
    assert program == "ndp" and "replaces" not in node.ndp(*words)
    plugin.until_unhealthy(uuid, "Fenced", "RMA 4711")
    assert plugin.conditions(reason="Fenced")[0]["message"] == f"fenced: {reason}"
    restored = fence_end(plugin, uuid)
    assert restored >= end if duration else restored is None


def test_a_fence_that_shortens_no_other_names_none(node):
    node.serve("pcie-t4", 4)
    for command in (["fence", "1", "--reason=of another GPU"], ["fence", "2", "--reason=first", "--for=1h"],
                    ["fence", "2", "--reason=longer", "--for=2h"], ["fence", "2", "--reason=lasting"],
                    ["unfence", "2"], ["fence", "2", "--reason=after its removal", "--for=1h"]):
        assert "replaces" not in node.ndp("health", *command), command


def test_the_command_that_restores_a_fence_is_for_its_reader(node, monkeypatch):
    plugins = [node.serve(config=LASTING), node.start_plugin(config=LASTING)]
    eventually(lambda: plugins[1].get("/readyz")[0] == 200, "both serve")
    node.ndp("health", "fence", "2", "--reason=see ndp status")
    monkeypatch.setenv("KUBECTL_NDP_NODE", "n1")
    lines = node.ndp("health", "fence", "2", "--reason=test", "--for=1h").splitlines()
    assert lines[4:] == [f"  kubectl ndp node n1 health fence {node.uuid(2)} --reason='see ndp status'"]
