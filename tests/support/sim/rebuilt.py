"""Simulated nodes that are built from facts about real ones."""

from __future__ import annotations

from typing import Any

import yaml

from support.sim.node import Node, Plugin, eventually, quick

Findings = set[tuple[int | None, str]]


def up(node: Node, gpus: list[dict[str, Any]], **profile: Any) -> None:
    """Makes a machine from the parts of a profile file."""
    file = node.dir / "machine.yaml"
    file.write_text(yaml.safe_dump({"driver": "570.86.15", "cuda": "12.8", "gpus": gpus} | profile))
    node.up(str(file))


def start(node: Node) -> Plugin:
    """A kubelet, and a plugin with the default checks that polls often."""
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", config=quick(grace="30s"))
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")
    return plugin


def findings(plugin: Plugin) -> Findings:
    """The index of the GPU and the reason of each condition."""
    return {(each.get("index"), each["reason"]) for each in plugin.conditions()}


def settle(node: Node, plugin: Plugin, wanted: Findings, polled: int) -> None:
    """Checks that these are all conditions, also after more polls of `polled` GPUs than any check needs."""
    eventually(lambda: findings(plugin) >= wanted, f"the conditions include {wanted}", pause=0.1)
    if polled:
        node.until_called("nvmlDeviceGetTemperature", 5 * polled)
    assert findings(plugin) == wanted, plugin.conditions()
