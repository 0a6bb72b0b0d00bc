"""What the overview says about a configuration label that is missing or has no effect."""

import pytest

from support.api.agent import CONFIG, agent
from support.api.fleet import fleet
from support.sim.node import eventually

__all__ = ["agent", "fleet"]


def overview(fleet, plugin, gpus, labels):
    fleet.add_node("n1", gpus, gpus, {"nvidia.com/gpu.present": "true"} | labels)
    fleet.add_plugin("n1", **plugin.status())
    return " ".join(fleet.run().split())


@pytest.mark.parametrize(("config", "labels", "warns"), [
    (None, {CONFIG: "tuned"}, True), (None, {}, False), ({}, {CONFIG: "tuned"}, False)],
    ids=["no files", "no label", "both"])
def test_a_label_without_configuration_files_has_no_effect(node, fleet, config, labels, warns):
    plugin = node.serve("pcie-t4", 4, config=config)
    said = overview(fleet, plugin, 4, labels)
    assert (f"the label {CONFIG} has no effect, because the plugin has no configuration files" in said) == warns


@pytest.mark.parametrize(("names", "needs_label"), [(["small", "large"], True), (["small", "default"], False)])
def test_a_node_needs_the_label_if_no_file_is_the_default(node, agent, names, needs_label):
    for name in names:
        (agent.configs / name).write_text("version: v1\n")
    node.up("pcie-t4")
    node.start_kubelet()
    plugin = node.start_plugin("--fallback-strategies=named,single", f"--agent-dir={agent.link.parent}",
                               f"--config-file={agent.link}", f"--config-file-srcdir={agent.configs}",
                               *([] if needs_label else ["--default-config=default"]))
    summary = eventually(lambda: plugin.status()["summary"], "the plugin answers")
    assert (f"If the node lacks the label {CONFIG}, set it" in summary) == needs_label
