"""A configuration file with which no device of the node would be allocatable."""

import json

import pytest

from support.sim.mig_layouts import config, profiles, until_condition, until_state, up
from support.sim.node import GPU, eventually, quick

SINGLE, MIXED = ({"flags": {"migStrategy": name}} for name in ("single", "mixed"))
TWO_PROFILES = "3g.40gb*1,1g.10gb*2"


def shares(how, replicas):
    return {"sharing": {how: {"resources": [{"name": GPU, "replicas": replicas}]}}}


def until_allocatable(node, count):
    eventually(lambda: sum(each["allocatable"] for each in node.resources().values()) == count,
               f"{count} devices are allocatable")


def start(node, settings):
    return node.start_plugin(f"--mps-root={node.dir / 'mps'}", config=quick() | settings)


# The MIG devices, the file that works, its number of devices, the next file, and why that one is refused.
EDITS = {
    "MPS on MIG devices":
        ("1g.10gb*7", SINGLE | shares("timeSlicing", 4), 28, SINGLE | shares("mps", 4), "does not share MIG devices"),
    "MPS on the devices of the next layout":
        ("3g.40gb*2", SINGLE | config("all-3g.40gb"), 2, SINGLE | config("all-1g.10gb") | shares("mps", 4),
         "does not share MIG devices"),
    "MPS on the devices of the first layout":
        ("", shares("timeSlicing", 4), 4, SINGLE | config("all-1g.10gb") | shares("mps", 4),
         "does not share MIG devices"),
    "too many MPS clients": ("", shares("timeSlicing", 50), 50, shares("mps", 50), "not 50"),
    "single on two profiles": (TWO_PROFILES, MIXED, 3, SINGLE, "needs the same MIG profile"),
    "no strategy": (TWO_PROFILES, MIXED, 3, {}, "MIG mode is on for GPU 0"),
}


@pytest.mark.parametrize("name", EDITS)
def test_the_node_refuses_it_and_keeps_its_devices_also_after_a_restart(node, name):
    devices, before, count, after, why = EDITS[name]
    up(node)
    if devices:
        node.partition(0, devices)
    plugin = start(node, before)
    until_allocatable(node, count)
    file = node.dir / "next.yaml"
    file.write_text(json.dumps({"version": "v1"} | quick() | after))
    assert why in " ".join(node.ndp("config", "validate", str(file), ok=False).split())

    node.write_config(quick() | after)
    until_condition(plugin, "ConfigInvalid", why)
    assert plugin.get("/readyz")[0] == 503
    until_allocatable(node, count)

    plugin.stop()
    until_allocatable(node, 0)
    plugin = start(node, after)
    until_condition(plugin, "ConfigInvalid", why)
    node.until_called("nvmlDeviceGetCount_v2", 3)  # later scans must not lift the refusal
    assert plugin.conditions("ConfigInvalid", why)
    until_allocatable(node, count)


def test_a_first_layout_is_judged_without_waiting_for_a_regular_scan(node):
    hourly = {"rescanInterval": "1h"}
    up(node)
    plugin = start(node, hourly)
    until_allocatable(node, 1)
    layout = SINGLE | config("all-1g.10gb") | hourly
    node.write_config(layout | shares("mps", 4))
    until_condition(plugin, "ConfigInvalid", "does not share MIG devices")
    assert profiles(node) == [None] and all(each["healthy"] == 1 for each in node.lists())
    node.write_config(layout)
    until_allocatable(node, 7)
    assert not plugin.conditions(reason="ConfigWarning")


def test_a_first_layout_waits_for_a_slow_gpu_only_as_long_as_the_watchdog(node):
    slow = quick(watchdog="3s", polling={"enabled": False})
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = start(node, slow)
    until_allocatable(node, 2)
    node.sim("function --function all --gpu 1 --latency 2500ms")
    node.write_config(slow | MIXED | config("all-1g.10gb"))
    eventually(lambda: plugin.status()["settings"]["mig-layout"]["value"] == "all-1g.10gb", "the file is applied", 30)


@pytest.mark.parametrize("strategy", ["envvar", "cdi-cri"])
def test_single_is_refused_if_the_only_partitioned_gpu_is_withheld_for_lack_of_a_strategy(node, strategy):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(0, "1g.10gb*7")
    node.start_kubelet()
    plugin = node.start_plugin(f"--device-list-strategy={strategy}", config=quick())
    until_allocatable(node, 1)
    node.write_config(quick() | SINGLE)
    until_condition(plugin, "ConfigInvalid")
    assert plugin.get("/readyz")[0] == 503
    until_allocatable(node, 1)


def test_single_is_accepted_as_soon_as_the_gpus_fit(node):
    up(node)
    node.partition(0, TWO_PROFILES)
    plugin = start(node, MIXED)
    until_allocatable(node, 3)
    node.write_config(quick() | SINGLE)
    until_condition(plugin, "ConfigInvalid")
    node.sim("mig --gpu 0 --profiles 1g.10gb*7")
    eventually(lambda: plugin.get("/readyz")[0] == 200, "the file is accepted")
    node.wait_for(allocatable=7)


def test_one_edit_may_remove_the_strategy_and_disable_mig(node):
    up(node, "a30")
    node.partition(0, "2g.12gb*2")
    plugin = start(node, SINGLE)
    node.wait_for(allocatable=2)
    node.write_config(quick() | config("all-disabled") | {"flags": {"migStrategy": "none"}})
    until_state(plugin, "all-disabled")
    node.wait_for(allocatable=1)
    assert profiles(node) == [None]


def test_a_node_without_allocatable_devices_accepts_other_changes(node):
    up(node)
    node.partition(0, TWO_PROFILES)
    start(node, {})
    node.wait_for(capacity=1, allocatable=0)
    node.write_config(quick() | shares("timeSlicing", 2))
    node.wait_for(capacity=2, allocatable=0)


def test_no_mount_of_a_new_pod_excuses_such_values(node):
    up(node)
    node.partition(0, TWO_PROFILES)
    node.start_plugin(env={"MIG_STRATEGY": "mixed"})
    until_allocatable(node, 3)
    file = node.dir / "values.yaml"
    file.write_text("runtimeClassName: nvidia\nmigStrategy: single\n")
    said = " ".join(node.ndp("config", "diff", "--kind=values", str(file), ok=False).split())
    assert "needs the same MIG profile" in said and "mounts fix it" not in said
