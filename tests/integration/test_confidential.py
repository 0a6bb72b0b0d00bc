"""Confidential GPUs refuse all work until somebody has set them to ready."""

import json

import pytest

from support.sim.dra import EVICT_ANY_AGE, Dra
from support.sim.node import GPU, eventually, quick
from support.sim.rebuilt import findings, settle
from support.sim.service import Service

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


def reboot_into_the_service(node, gpus, grace, **config):
    """The pod "old" has had a GPU before the reboot, after which no GPU is attested."""
    node.up("dgx-h200", "--gpus", str(gpus))
    node.sim("set --confidential on --confidential-ready 1")
    node.start_kubelet()
    plugin = node.start_plugin("--device-list-strategy=driver-mounts", config=CONFIG | config)
    node.wait_for(allocatable=gpus * (2 if config else 1))
    node.allocate(1, pod="old")
    plugin.kill()
    node.wait_for(endpoints=0)
    node.sim("boot")
    (node.dir / "service.yaml").write_text(json.dumps({"version": "v1"} | quick(watchdog="60s", grace=grace) | config))
    return Service(node)


@pytest.mark.parametrize(("gpus", "replicas"), [(1, 1), (8, 1), (2, 2)])
def test_with_the_service_a_pod_survives_a_reboot_although_the_attestation_comes_later(node, gpus, replicas):
    shared = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}} if replicas > 1 else {}
    service = reboot_into_the_service(node, gpus, "1h", **shared)
    node.wait_for(capacity=gpus * replicas, allocatable=replicas)
    assert node.ask("allocate", resource=GPU, count=1, pod="old")["ok"]
    assert sorted(each["blocks"] for each in service.conditions(reason="ConfidentialNotReady")) == [
        False, *[True] * (gpus - 1)]
    assert "READY" not in service.until_notified("not set to ready")

    node.do("release", pod="old", keep_checkpoint=True)
    node.wait_for(allocatable=0)
    node.sim("set --confidential-ready 1")
    service.until_notified("READY=1")
    node.wait_for(allocatable=gpus * replicas)


def test_a_gpu_that_is_never_attested_after_a_reboot_becomes_unhealthy_beside_its_pod(node):
    service = reboot_into_the_service(node, 1, "300ms")
    service.until_notified("READY=1")
    # Ten times the grace period is over long before these polls are.
    node.until_called("nvmlDeviceGetTemperature", 50)
    node.wait_for(capacity=1, allocatable=0)
    assert service.conditions(reason="ConfidentialNotReady", blocks=True)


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
