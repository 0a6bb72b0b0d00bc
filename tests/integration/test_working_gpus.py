"""Health checks that do not apply to a GPU: the fabric for MIG devices, and the shutdown threshold for a GB10."""

import time

import pytest

from support.sim import rebuilt
from support.sim.last_release import last_release, with_last_release
from support.sim.mig_layouts import MIG, config, profiles, until_condition, until_state, up
from support.sim.node import GPU, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance
from support.sim.selftest import selftest

MIXED, HALF = "--mig-strategy=mixed", MIG + "3g.40gb"
POLL, LINK = "nvmlDeviceGetTemperature", "nvmlDeviceGetNvLinkState"
# Neither a regular poll nor the recovery can change a GPU's health during a test.
ONLY_SCANS = quick(polling={"interval": "1h"}, recovery={"probes": 100})
GB10 = {"name": "NVIDIA GB10", "memoryMiB": 0, "computeCapability": "12.1", "architecture": 10, "addressingMode": 2,
        "pci": ["01:00"]}
GH200 = GB10 | {"name": "NVIDIA GH200 480GB", "memoryMiB": 97871, "computeCapability": "9.0", "architecture": 9}


def partition_before_registration(node, state="--fabric in-progress"):
    up(node)
    node.sim(f"set {state}")
    node.partition(0, "3g.40gb*2")


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("state", ["--fabric not-started", "--fabric in-progress", "--fabric-status 999"])
def test_mig_devices_need_no_fabric(node, api, state):
    partition_before_registration(node, state)
    KINDS["k3s with the toolkit"].install(node.root)
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    ndp = Instance(node, api, "--mig-strategy=single", config=quick())
    node.until_called(POLL, 8)
    assert not ndp.plugin.conditions(reason="NotInFabric")
    ndp.serve(2)


def test_a_registration_that_never_finishes_does_not_make_every_poll_count_the_links(node):
    partition_before_registration(node)
    plugin = node.start_plugin(MIXED, config=quick())
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    node.until_called(POLL, 5)
    before = node.calls()
    node.until_called(POLL, 30)
    after = node.calls()
    assert after[LINK] - before[LINK] < 9 * (after[POLL] - before[POLL])


def test_the_scan_that_finds_the_first_instance_or_none_judges_the_fabric(node):
    up(node, gpus=2)
    node.sim("set --fabric in-progress")
    node.sim("mig --gpu 0 --mode on")
    plugin = node.start_plugin(MIXED, config=ONLY_SCANS)
    plugin.until_unhealthy(node.uuid(0), "NotInFabric")
    node.partition(0, "3g.40gb*2")
    node.wait_for(HALF, capacity=2)
    assert [each["index"] for each in plugin.conditions(reason="NotInFabric", blocks=True)] == [1]
    node.wait_for(HALF, allocatable=2)
    node.sim("mig --gpu 0", "--profiles", "")
    plugin.until_unhealthy(node.uuid(0), "NotInFabric")


def test_a_stored_condition_does_not_block_new_mig_devices(node):
    up(node)
    node.sim("set --fabric in-progress")
    plugin = node.start_plugin(MIXED, config=ONLY_SCANS)
    plugin.until_unhealthy(node.uuid(0), "NotInFabric")
    assert plugin.stop() == 0
    node.partition(0, "3g.40gb*2")
    node.start_plugin(MIXED, config=ONLY_SCANS)
    node.wait_for(HALF, capacity=2)
    assert not node.unhealthy(HALF)


@with_last_release
def test_an_upgrade_advertises_the_mig_devices(node):
    partition_before_registration(node)
    with last_release():
        old = node.start_plugin(MIXED, config=ONLY_SCANS)
    node.wait_for(HALF, capacity=2)
    # If both instances register at nearly the same time, the new one registers again when the old one terminates.
    (socket,) = node.kubelet_dir.glob("nvidia-mig-*.sock")
    eventually(lambda: time.time() > socket.stat().st_mtime + 3, "the old instance's socket is clearly older")
    new = node.start_plugin(MIXED, config=ONLY_SCANS)
    eventually(lambda: new.get("/readyz")[0] == 200, "the new pod is ready")
    assert old.stop() == 0
    node.wait_for(HALF, allocatable=2, endpoints=1)


@pytest.mark.long
def test_only_a_gpu_without_instances_waits_for_the_fabric_to_get_its_layout(node):
    up(node, gpus=2)
    node.sim("set --fabric in-progress")
    node.partition(0, "3g.40gb*2")
    plugin = node.start_plugin(config=config("all-7g.80gb") | quick())
    node.wait_for(MIG + "7g.80gb", allocatable=1)
    assert until_condition(plugin, "MigChangePending", "until the GPU works")["index"] == 1
    assert profiles(node) == [["7g.80gb"], None]

    node.write_config(config("all-disabled") | quick())
    until_state(plugin, "all-disabled")
    node.wait_for(capacity=2, allocatable=0)
    assert {each["healthy"] for each in node.lists(GPU)} == {0}
    node.sim("set --fabric completed")
    node.wait_for(allocatable=2)


@pytest.mark.parametrize("has_instances", [True, False])
def test_doctor_and_selftest_need_the_fabric_only_without_instances(node, has_instances):
    up(node)
    node.sim("set --fabric in-progress")
    if has_instances:
        node.partition(0, "3g.40gb*2")
    # Doctor fails in both cases, because no plugin runs.
    doctor = node.ndp("doctor", f"--host-root={node.root}", f"--driver-root-ctr-path={node.root}", ok=False)
    checks = selftest(node, status=0 if has_instances else 1)
    assert ["fabric registration" in text for text in (doctor, str(checks))] == [not has_instances] * 2


@pytest.mark.parametrize(("gpu", "reasons"), [(GB10, []), (GH200, ["TooHot", "ThermalSlowdown"])],
                         ids=["GB10", "GH200"])
def test_only_a_gpu_with_its_own_memory_is_too_hot_at_its_threshold(node, gpu, reasons):
    rebuilt.up(node, [gpu], driver="580.95.05")
    node.sim("set --threshold 90 --temperature 91 --clock-reasons 32")
    selftest(node, status=1 if reasons else 0)
    rebuilt.settle(node, rebuilt.start(node), {(0, reason) for reason in reasons}, polled=1)
    node.wait_for(capacity=1, allocatable=0 if reasons else 1)
