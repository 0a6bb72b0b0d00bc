"""Confidential GPUs refuse all work until somebody has set them to ready."""

import json
import select

import pytest

from support.histories.clock import Clock, build_library
from support.sim.dra import EVICT_ANY_AGE, Dra
from support.sim.node import BIN, GPU, eventually, quick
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


def reboot_with_a_pod(node, gpus, replicas, config):
    """The pod "old" has had a GPU before the reboot, after which no GPU is attested."""
    node.up("dgx-h200", "--gpus", str(gpus))
    node.sim("set --confidential on --confidential-ready 1")
    node.start_kubelet()
    plugin = node.start_plugin("--device-list-strategy=driver-mounts", config=config)
    node.wait_for(allocatable=gpus * replicas)
    node.allocate(1, pod="old")
    plugin.kill()
    node.wait_for(endpoints=0)
    node.sim("boot")


@pytest.mark.parametrize(("gpus", "replicas"), [(1, 1), (8, 1), (2, 2)])
def test_with_the_service_a_pod_survives_a_reboot_although_the_attestation_comes_later(node, gpus, replicas):
    config = {"version": "v1"} | quick(watchdog="60s", grace="1h")
    if replicas > 1:
        config["sharing"] = {"timeSlicing": {"resources": [{"name": GPU, "replicas": replicas}]}}
    reboot_with_a_pod(node, gpus, replicas, config)
    earlier = len(node.lists())
    (node.dir / "service.yaml").write_text(json.dumps(config))
    service = Service(node)
    eventually(lambda: node.lists()[earlier:], "the first list")
    assert node.ask("allocate", resource=GPU, count=1, pod="old")["ok"]
    settle(node, service, {(gpu, "ConfidentialNotReady") for gpu in range(gpus)}, gpus)
    assert {each["healthy"] for each in node.lists()[earlier:]} == {replicas}
    while select.select([service.systemd], [], [], 0)[0]:
        assert b"READY" not in service.systemd.recv(4096)

    node.do("release", pod="old", keep_checkpoint=True)
    node.wait_for(allocatable=0)
    node.sim("set --confidential-ready 1")
    service.until_notified("READY=1")
    node.wait_for(allocatable=gpus * replicas)


@pytest.mark.skipif(b"__asan_init" in (BIN / "ndp").read_bytes(), reason="the preloaded clock crashes AddressSanitizer")
def test_a_gpu_that_is_never_attested_is_blocked_ten_minutes_after_the_registration(node):
    reboot_with_a_pod(node, 1, 1, CONFIG)
    (node.dir / "service.yaml").write_text(json.dumps({"version": "v1"} | quick(watchdog="1h")))
    clock = Clock(node.dir, build_library(node.dir), skips=True)
    service = Service(node, env=clock.env)
    node.wait_for(endpoints=1, allocatable=1)
    settle(node, service, {(0, "ConfidentialNotReady")}, 1)
    clock.wait(400)
    settle(node, service, {(0, "ConfidentialNotReady")}, 1)
    assert service.conditions(reason="ConfidentialNotReady", blocks=False)
    clock.wait(201)
    node.wait_for(capacity=1, allocatable=0)
    assert service.conditions(reason="ConfidentialNotReady", blocks=True)


@pytest.mark.parametrize(("gpus", "is_service"), [(1, True), (8, True), (1, False)])
def test_the_wait_for_the_attestation_does_not_hide_an_outdated_answer(node, gpus, is_service):
    reboot_with_a_pod(node, gpus, 1, CONFIG)
    node.sim("driver upgrade --version 595.45.04")
    earlier = len(node.lists())
    plugin = Service(node) if is_service else node.start_plugin("--device-list-strategy=driver-mounts", config=CONFIG)
    eventually(lambda: node.lists()[earlier:], "the first list")
    assert not node.ask("allocate", resource=GPU, count=1, pod="old")["ok"]
    eventually(lambda: plugin.conditions("now has 595.45.04", reason="OutdatedAllocation"), "the pod is named")
    assert not any(each["healthy"] for each in node.lists()[earlier:])


@pytest.mark.parametrize(("gpus", "is_service"), [(1, False), (8, True)])
def test_a_pod_is_not_outdated_while_its_unattested_gpu_needs_a_repair(node, gpus, is_service):
    reboot_with_a_pod(node, gpus, 1, CONFIG)
    node.remove_device("/dev/nvidia-uvm")
    plugin = Service(node) if is_service else node.start_plugin("--device-list-strategy=driver-mounts", config=CONFIG)
    node.wait_for(endpoints=1, capacity=gpus, allocatable=0)
    eventually(lambda: plugin.conditions(reason="ConfidentialNotReady"), "the GPUs have been polled")
    node.until_called(READY, 3)
    assert plugin.conditions(reason="UvmNodeMissing", blocks=True)
    assert not plugin.conditions(reason="OutdatedAllocation")
    node.add_device("/dev/nvidia-uvm", 508, 0)
    node.sim("set --confidential-ready 1")
    node.wait_for(allocatable=gpus)
    assert node.ask("allocate", resource=GPU, count=1, pod="old")["ok"]


def test_without_the_service_a_pod_does_not_keep_its_gpu_healthy(node):
    reboot_with_a_pod(node, 1, 1, CONFIG)
    plugin = node.start_plugin("--device-list-strategy=driver-mounts", config=CONFIG)
    settle(node, plugin, {(0, "ConfidentialNotReady")}, 1)
    node.wait_for(capacity=1, allocatable=0)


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
