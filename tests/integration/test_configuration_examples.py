"""The examples of the configuration file do what the manual says, as they are printed."""

import pytest
import yaml

from support.manual import blocks, example
from support.sim.mig_layouts import MIG, up
from support.sim.node import GPU

REFERENCE = "docs/reference/configuration.md"


def printed(text, page=REFERENCE):
    (block,) = [each for each in blocks(page) if text in each]
    return yaml.safe_load(block)


def test_the_example_shares_only_the_listed_gpus(node):
    node.up()
    node.start_kubelet()
    node.start_plugin(config=printed("timeSlicing:"))
    node.wait_for(f"{GPU}.dev", allocatable=8)
    node.wait_for(allocatable=6)


def test_without_resource_naming_it_shares_all_gpus(node):
    node.up()
    node.start_kubelet()
    plugin = node.start_plugin(config={"sharing": printed("timeSlicing:")["sharing"]})
    node.wait_for(allocatable=32)
    assert "enableResourceNaming" in plugin.log()


def test_the_example_names_a_resource(node):
    node.up("dgx-a100")
    node.start_kubelet()
    node.start_plugin(config=printed("pattern:"))
    node.wait_for("nvidia.com/a100", allocatable=8)


def test_the_example_excludes_a_gpu_by_its_uuid(node):
    node.up()
    node.start_kubelet()
    config = printed("exclude:")
    assert config["devices"]["exclude"] == [node.uuid(0)]
    node.start_plugin(config=config)
    node.wait_for(capacity=7, allocatable=7)
    assert "excluded" in node.ndp("status", "0") and node.uuid(0) in node.ndp("status", "0")


def test_three_pods_share_two_gpus(node):
    up(node, gpus=2)
    (values,) = example("time-slicing/values.yaml")
    node.start_plugin(config=yaml.safe_load(values["config"]["map"]["default"]))
    node.wait_for(allocatable=8)
    gpus = [node.allocate(1, pod=name)["devices"][0].partition("::")[0] for name in ("sliced", "second", "third")]
    assert gpus[0] != gpus[1] and gpus[2] in gpus[:2]


@pytest.mark.long
def test_a_layout_in_the_configuration_file(node):
    up(node, gpus=2)
    values = printed("      mig: {layout:", "docs/sharing.md")
    node.start_plugin(config=yaml.safe_load(values["config"]["map"]["default"]))
    node.wait_for(f"{MIG}3g.40gb", allocatable=4)
