"""What ndp keeps instead of asking the driver again, and how it still notices changes."""

import pytest

from support.sim.mig_layouts import CHANGES, MIG, config, profiles, until_condition, until_state, up
from support.sim.node import eventually, quick

POLL, SCAN, LINK = "nvmlDeviceGetTemperature", "nvmlDeviceGetCount_v2", "nvmlDeviceGetNvLinkState"
ONCE = ["nvmlDeviceGetMigDeviceHandleByIndex", "nvmlDeviceGetGpuInstances", "nvmlDeviceGetGpuInstanceProfileInfo",
        "nvmlGpuInstanceGetComputeInstanceProfileInfo", "nvmlDeviceGetName"]


def test_mig_devices_and_their_setup_are_looked_up_once(node):
    up(node)
    node.partition(0, "1g.10gb*7")
    until_state(node.start_plugin("--mig-strategy=mixed", config=quick() | config("all-1g.10gb")), "all-1g.10gb")
    before = node.calls()
    node.until_called(SCAN, 3)
    after = node.calls()
    assert {name: after[name] for name in ONCE} == {name: before[name] for name in ONCE}


@pytest.mark.parametrize("events", [True, False], ids=["with events", "without"])
def test_with_health_checks_off_an_instance_that_another_program_replaces_shows(node, events):
    up(node)
    node.partition(0, "1g.10gb+me")
    if not events:
        node.sim("set --event-types 0")
    node.start_plugin("--mig-strategy=mixed", config=quick(), env={"DP_DISABLE_HEALTHCHECKS": "all"})
    node.wait_for(MIG + "1g.10gb.me", allocatable=1)
    if events:
        node.await_events()
    node.sim("mig --gpu 0 --profiles 1g.10gb")
    node.wait_for(MIG + "1g.10gb", allocatable=1)


def test_links_are_counted_seldom_unless_something_is_wrong_with_them(node):
    def counts_in_polls(polls):
        before = node.calls()
        node.until_called(POLL, polls)
        after = node.calls()
        return (after[LINK] - before[LINK]) / 36 / (after[POLL] - before[POLL])

    up(node)
    plugin = node.start_plugin(config=quick())
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    node.until_called(POLL, 5)
    assert 0 < counts_in_polls(30) < 0.2
    node.sim("set --nvlinks-down 2")
    until_condition(plugin, "NvLinkDown")
    assert counts_in_polls(10) > 0.5


def test_if_nvml_may_not_make_device_nodes_a_layout_is_refused_until_they_exist(node):
    up(node)
    capability = node.root / "proc/driver/nvidia/capabilities/mig/config"
    capability.parent.mkdir(parents=True, exist_ok=True)
    capability.write_text("DeviceFileMinor: 1\nDeviceFileMode: 256\nDeviceFileModify: 0\n")
    plugin = node.start_plugin("--mig-strategy=mixed", config=config("all-3g.40gb"))
    until_condition(plugin, "MigLayoutRefused", "NVreg_ModifyDeviceFiles")
    assert not CHANGES & set(node.calls()) and profiles(node) == [None]
    for line in (node.root / "proc/driver/nvidia-caps/mig-minors").read_text().splitlines():
        name, minor = line.split()
        if name.startswith("gpu0/"):
            node.add_device(f"/dev/nvidia-caps/nvidia-cap{minor}", 240, int(minor))
    until_state(plugin, "all-3g.40gb")
