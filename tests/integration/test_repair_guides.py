"""The settings and outcomes that the pages on repairs, eviction and health show."""

from datetime import datetime, timedelta

import pytest
import yaml

from support import ROOT
from support.manual import blocks
from support.sim.node import eventually, quick
from support.sim.smi import Smi

REPAIR = "docs/repair.md"


def values(page, words):
    (block,) = [each for each in blocks(page) if words in each]
    return yaml.safe_load(block)


def start(node, health):
    """Two GPUs. `health` is added to short times."""
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick(grace="30s", **health))
    node.wait_for(allocatable=2)
    node.await_events()
    return plugin


def health_of(page, words):
    """The example must be a values file, because the key has no effect elsewhere."""
    file = yaml.safe_load(values(page, words)["config"]["map"]["default"])
    assert set(file) == {"version", "health"}
    return file["health"]


def fail(node, plugin, gpu, xid):
    def heard():
        return plugin.conditions(reason=f"Xid{xid}", gpu=node.uuid(gpu), blocks=True)

    return eventually(lambda: heard() or node.xid(gpu, xid), f"XID {xid} is seen", pause=0.2)[0]


def test_ignoring_an_xid_changes_no_other_class(node):
    plugin = start(node, health_of("docs/reference/health.md", "ignore:") | {"recovery": {"holdOff": "1h"}})
    for xid in 109, 63, 69, 94:
        node.xid(0, xid)
    fail(node, plugin, 1, 48)  # events arrive in order
    assert not plugin.conditions(gpu=node.uuid(0), blocks=True)
    assert [each["xid"] for each in plugin.status()["gpus"][0]["recentXids"]] in ([69, 94], [94, 69])


def test_the_eviction_delay(node):
    plugin = start(node, health_of("docs/install.md", "evictionDelay"))
    node.sim("set --gpu 0 --recovery-action 4")
    (fault,) = eventually(lambda: plugin.conditions(reason="RecoveryAction", blocks=True), "the GPU is draining")
    assert datetime.fromisoformat(fault["evictAt"]) - datetime.fromisoformat(fault["since"]) == timedelta(minutes=30)


def test_auto_reset_returns_an_idle_gpu(node):
    plugin = start(node, health_of(REPAIR, "autoReset"))
    smi = Smi(node)
    node.xid(0, 48)
    eventually(smi.resets, "the GPU is reset")
    plugin.until_healthy(node.uuid(0))
    assert [address for address, _ in smi.resets()] == [node.gpus()[0]["pci"]]


@pytest.mark.parametrize(("blocks_it", "says", "allocatable"), [
    (False, "is advertised; still wrong", 2), (True, "remains Unhealthy", 1)])
def test_the_reset_after_a_second_fault(node, blocks_it, says, allocatable):
    plugin = start(node, (health_of(REPAIR, "repeatedFaults") if blocks_it else {}) | {"recovery": {"holdOff": "1h"}})
    Smi(node)
    fail(node, plugin, 0, 48)
    assert "the reset has succeeded; the GPU is Healthy" in node.ndp("reset", "0")
    fail(node, plugin, 0, 64)
    assert node.ndp("reset", "0").splitlines()[-1].startswith(f"GPU 0: the reset has succeeded; the GPU {says}")
    node.wait_for(allocatable=allocatable)
    assert blocks_it or "GPU 0 is degraded" in node.ndp("status", "0")


def test_a_fence_protects_a_broken_gpu_from_clear_all(node):
    plugin = start(node, {"recovery": {"holdOff": "1h"}})
    node.sim("set --recovery-action -1")  # as with drivers before 565
    fail(node, plugin, 0, 48)
    fail(node, plugin, 1, 48)
    node.ndp("health", "fence", "1", "--reason", "broken")
    node.ndp("health", "clear", "all")
    plugin.until_healthy(node.uuid(0))
    assert [each["reason"] for each in plugin.reasons(node.uuid(1))] == ["Fenced"]


def test_the_guide_shows_the_defaults_of_the_repair_condition():
    defaults = yaml.safe_load((ROOT / "deploy/chart/values.yaml").read_text())["agent"]
    assert values("docs/replace.md", "repairDriverWait") == {
        "agent": {key: defaults[key] for key in ("repairGpus", "repairDriverWait")}}
