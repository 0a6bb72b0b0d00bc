"""Confidential GPUs refuse all work until somebody has set them to ready."""

import pytest

from support.sim.dra import EVICT_ANY_AGE, Dra
from support.sim.node import eventually, quick
from support.sim.rebuilt import findings, settle

MODE, READY = "nvmlSystemGetConfComputeSettings", "nvmlSystemGetConfComputeGpusReadyState"
CONFIG = quick(watchdog="60s", grace="30s")


@pytest.mark.parametrize(("profile", "gpus", "mode"), [("h200", 1, "on"), ("dgx-h200", 8, "protected-pcie")])
def test_they_are_advertised_only_when_they_are_ready(node, profile, gpus, mode):
    node.up(profile)
    node.sim(f"set --confidential {mode}")
    node.start_kubelet()
    plugin = node.start_plugin(config=CONFIG)
    node.wait_for(capacity=gpus, allocatable=0)
    assert "conf-compute" in plugin.until_unhealthy(node.uuid(0), "ConfidentialNotReady")["nextStep"]
    plugin.stop()
    plugin = node.start_plugin(config=CONFIG)
    settle(node, plugin, {(gpu, "ConfidentialNotReady") for gpu in range(gpus)}, gpus)
    assert not any(each["healthy"] for each in node.lists())
    node.sim("set --confidential-ready 1")
    node.wait_for(allocatable=gpus)
    assert not plugin.conditions()


def test_with_warn_a_pod_can_get_the_gpu_that_it_attests(node):
    node.up("h200")
    node.sim("set --confidential on")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick(degraded={"confidential": "warn"}))
    node.wait_for(allocatable=1)
    settle(node, plugin, {(0, "ConfidentialNotReady")}, 1)
    node.allocate(1)


@pytest.mark.parametrize("mode", ["--ok", "--missing", "--error not-supported", "--error unknown"])
def test_an_ordinary_gpu_is_never_blocked(node, mode):
    node.up("dgx-h200", "--gpus", "2")
    node.partition(1, "7g.141gb")
    node.sim(f"function --function {MODE} {mode}")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", config=CONFIG)
    node.wait_for(allocatable=1)
    node.wait_for("nvidia.com/mig-7g.141gb", allocatable=1)
    settle(node, plugin, set(), 2)
    before = node.calls()
    node.until_called("nvmlDeviceGetTemperature", 10)
    assert READY not in before
    if mode == "--ok":
        assert node.calls()[MODE] == before[MODE]


def test_a_failing_query_changes_nothing_and_no_claim_is_evicted(node):
    node.up("dgx-h200", "--gpus", "2")
    node.sim("set --confidential on --confidential-ready 1")
    dra = Dra(node)
    plugin = dra.serve(*EVICT_ANY_AGE, config=CONFIG)
    assert isinstance(dra.prepare("runs", "gpu-0"), list)
    node.sim(f"function --function {READY} --error unknown")
    node.sim("set --confidential-ready 0")
    settle(node, plugin, set(), 2)

    node.sim(f"function --function {READY} --ok")
    taint = ["unhealthy=ConfidentialNotReady:NoSchedule"]
    eventually(lambda: dra.taints() == {"gpu-0": taint, "gpu-1": taint}, "new claims are kept off")
    node.sim(f"function --function {READY} --error unknown")
    node.sim("set --confidential-ready 1")
    settle(node, plugin, {(0, "ConfidentialNotReady"), (1, "ConfidentialNotReady")}, 2)
    node.sim(f"function --function {READY} --ok")
    eventually(lambda: not findings(plugin) and not dra.taints(), "the GPUs are ready")
