"""`mig.layout`: the plugin divides the GPUs itself."""

import os
import re

import pytest

from support.api.agent import EVENTS, agent
from support.api.labels import label, labels, start
from support.sim.mig_layouts import (
    CHANGES,
    MIG,
    config,
    diff,
    on,
    own,
    profiles,
    until_condition,
    until_state,
    up,
    uuids,
)
from support.sim.node import GPU, eventually, quick
from support.sim.reset import show_process
from support.sim.service import Service, start_service

__all__ = ["agent"]

BALANCED = ["1g.10gb", "1g.10gb", "2g.20gb", "3g.40gb"]
STATE = "nvidia.com/mig.config.state"


@pytest.mark.long
def test_free_instances_change_and_held_ones_wait(node):
    up(node)
    node.partition(0, "2g.20gb,1g.10gb*2,3g.40gb")
    plugin = node.start_plugin("--mig-strategy=mixed", config={})
    for name in "2g.20gb", "3g.40gb":
        node.wait_for(MIG + name, allocatable=1)
    held = {*node.allocate(1, MIG + "2g.20gb", pod="old", init=True)["devices"]}
    eventually(lambda: plugin.status()["gpus"][0]["inUse"], "the plugin sees the pod")
    wanted = own(node, on("3g.40gb: 1, 1g.20gb: 2"))
    show_process(node, 2, "kthreadd")
    show_process(node, 40, "nv-hostengine", "/dev/nvidia0")
    show_process(node, 41, "nvidia-persiste", "/dev/nvidia0")
    plan = diff(node, wanted)
    assert "may hold up its change: 40, nv-hostengine" in " ".join(plan.split()) and "persiste" not in plan
    assert ("GPU 0: keep 3g.40gb at 4; destroy 1g.10gb at 2, 1g.10gb at 3; create 1g.20gb at 2; "
            "later destroy 2g.20gb at 0; later create 1g.20gb at 0 (waits for pod old)") in plan
    assert "mig-1g.20gb: new, 2 devices" in plan and not CHANGES & set(node.calls())

    node.write_config(wanted)
    node.wait_for(MIG + "1g.20gb", allocatable=1)
    assert profiles(node) == [["1g.20gb", "2g.20gb", "3g.40gb"]] and held <= uuids(node)
    assert "pod old" in node.ndp("status")
    until_state(plugin, "mine", "pending")
    node.do("release", pod="old")
    node.allocate(1, MIG + "3g.40gb", pod="new")
    node.wait_for(MIG + "1g.20gb", allocatable=2)
    until_state(plugin, "mine")
    assert {device["health"] for sent in node.lists(MIG + "3g.40gb") for device in sent["devices"]} == {"Healthy"}


@pytest.mark.parametrize("strategy", ["envvar,volume-mounts", "cdi-cri,cdi-annotations", "driver-mounts"])
def test_after_a_boot_the_first_list_has_the_same_devices(node, strategy):
    up(node)
    if "envvar" not in strategy and not (node.root / "dev/nvidiactl").exists():
        pytest.skip("needs the right to create device nodes")
    # The 1g is beside the 3g, and would come first on an empty GPU.
    for devices in "1g.10gb: 1, 3g.40gb: 1", "1g.10gb: 1":
        wanted = own(node, on(devices))
        plugin = node.start_plugin(f"--device-list-strategy={strategy}", config=wanted)
        until_state(plugin, "mine")
        node.wait_for(MIG + "1g.10gb", allocatable=1)
        plugin.stop()
    (before,) = uuids(node)
    node.sim("boot")
    assert profiles(node) == [None]
    seen = len(node.events("list"))
    node.start_plugin(f"--device-list-strategy={strategy}", config=wanted)
    first = eventually(lambda: node.events("list")[seen], "there is a list")
    assert [(device["id"], device["health"]) for device in first["devices"]] == [(before, "Healthy")]
    assert GPU not in node.resources()
    answer = node.do("raw-allocate", resource=MIG + "1g.10gb", devices=[before])["response"]
    assert before in str(answer) if "envvar" in strategy else "nvidia-caps" in f"{answer}{node.cdi()}"


def test_new_device_nodes_get_links_in_dev_char(node):
    up(node)
    if not (node.root / "dev/nvidiactl").exists():
        pytest.skip("needs the right to create device nodes")
    (node.root / "dev/char").mkdir()
    (node.root / "dev/char/236:3").symlink_to("../of-an-earlier-driver")
    node.start_plugin("--device-list-strategy=driver-mounts", config=own(node, on("7g.80gb: 1")))
    node.wait_for(MIG + "7g.80gb", allocatable=1)
    assert {link.name: str(link.readlink()) for link in (node.root / "dev/char").iterdir()} == {
        f"236:{minor}": f"../nvidia-caps/nvidia-cap{minor}" for minor in (3, 4)}


def test_the_first_list_waits_for_new_device_nodes_also_between_sessions(node):
    up(node)
    if not (node.root / "dev/nvidiactl").exists():
        pytest.skip("needs the right to create device nodes")
    node.partition(0, "7g.80gb")
    for minor in 3, 4:  # of its two instances
        node.remove_device(f"/dev/nvidia-caps/nvidia-cap{minor}")
    # A rescan renews the session before the new nodes are noticed. Updates come while there is none.
    node.sim("function --function nvmlShutdown --latency 500ms")
    node.start_plugin("--device-list-strategy=cdi-cri", config=config("all-7g.80gb") | {"rescanInterval": "10ms"})
    first = eventually(lambda: node.events("list")[0], "there is a list")
    assert [device["health"] for device in first["devices"]] == ["Healthy"]


@pytest.mark.long
def test_a_kill_a_failure_and_a_reset_are_made_good(node):
    up(node, gpus=2)
    create = "function --function nvmlGpuInstanceCreateComputeInstance --gpu 1"
    node.sim(create, "--hang")
    plugin = node.start_plugin(config=config("all-balanced"))
    eventually(lambda: node.calls()["nvmlGpuInstanceCreateComputeInstance"] == 5, "GPU 1 has an empty instance")
    plugin.kill()
    node.sim(create, "--ok")
    node.sim(create, "--error=insufficient-resources")
    plugin = node.start_plugin(config=config("all-balanced"))
    assert until_condition(plugin, "MigChangeFailed", "Insufficient")["gpu"] == node.uuid(1)
    node.wait_for(MIG + "3g.40gb", allocatable=1)
    node.sim(create, "--ok")
    until_state(plugin, "all-balanced")
    assert profiles(node) == [BALANCED] * 2 and "nvmlComputeInstanceDestroy" not in node.calls()

    before = uuids(node)
    assert "destroys its MIG devices, and ndp recreates them" in node.ndp("reset", "1")
    eventually(lambda: uuids(node) == before, "the instances are back", pause=0.1)
    node.wait_for(MIG + "3g.40gb", allocatable=2)


def test_a_mode_that_needs_a_reboot_is_a_condition(node):
    up(node, "a30")
    node.sim("set --passed-through 1")
    plugin = node.start_plugin(config=config("all-balanced"))
    assert until_condition(plugin, "MigModePending")["remedy"] == "reboot"
    node.wait_for(capacity=1, allocatable=0)
    plugin.kill()
    node.sim("boot")
    node.start_plugin(config=config("all-balanced"))
    node.wait_for(MIG + "1g.6gb", allocatable=2)
    # Devices that no container can get are not a success.
    (node.root / "proc/driver/nvidia-caps/mig-minors").unlink()
    until_state(node.plugins[-1], "all-balanced", "failed")


def test_a_failure_ends_when_its_gpu_is_excluded(node):
    up(node, gpus=2)
    node.partition(0, "")
    node.sim("function --function nvmlDeviceSetMigMode --gpu 1 --error=in-use")
    plugin = node.start_plugin(config=config("all-enabled"))
    until_state(plugin, "all-enabled", "failed")
    node.write_config(config("all-enabled") | {"devices": {"exclude": [{"index": 1}]}})
    until_state(plugin, "all-enabled")


def test_a_preview_names_what_the_change_then_waits_for(node):
    up(node, gpus=2)
    node.partition(0, "7g.80gb")  # to destroy this, the driver must be closed
    plugin = node.start_plugin("--mig-strategy=mixed", config=quick(watchdog="2s"))
    node.wait_for(allocatable=1)
    wanted = config("all-balanced") | quick(watchdog="2s")
    assert "waits" not in diff(node, wanted)
    node.sim("function --function nvmlDeviceGetTemperature --gpu 1 --hang")
    until_condition(plugin, "does not return")
    eventually(lambda: "lacks GPUs that cannot be read" in diff(node, wanted), "a scan has left out the GPU")
    previewed = dict(re.findall(r"^warning: GPU (\d): (.*)$", diff(node, wanted), re.MULTILINE))
    assert list(previewed) == ["0"] and "GPU 1 that hangs" in previewed["0"]
    node.write_config(wanted)
    until_condition(plugin, previewed["0"])
    assert not CHANGES & set(node.calls())


def test_a_change_names_the_pod_or_the_fault_that_it_waits_for(node):
    up(node, gpus=2)
    plugin = node.start_plugin(config={})
    node.wait_for(allocatable=2)
    node.sim("set --gpu 1 --remap-failure 1")
    node.ndp("release")
    node.ndp("resume")  # so that we need not wait for the next poll
    node.wait_for(allocatable=1)
    node.allocate(1, pod="train")
    waits = "the change to the MIG layout all-balanced waits"
    assert f"GPU 1: {waits} until the GPU works again" in diff(node, config("all-balanced"))
    node.write_config(config("all-balanced"))
    assert "delete the pods" in until_condition(plugin, "MigChangePending", "train")["nextStep"]
    assert "GPU 0 is waiting for a pod." in plugin.status()["summary"]


def test_gpus_without_mig_do_not_wait_for_the_labels(node):
    up(node, "pcie-t4")
    node.start_plugin("--mig-from-label", f"--agent-dir={node.dir}")
    node.wait_for(allocatable=1)


@pytest.mark.parametrize(("profile", "has_mig"), [("pcie-t4", False), ("dgx-h100", True)])
def test_status_and_validate_say_that_no_gpu_has_mig(node, profile, has_mig):
    up(node, profile)
    plugin = node.start_plugin(config=config("all-7g.80gb"))
    until_state(plugin, "all-7g.80gb")
    eventually(lambda: not plugin.conditions(), "the changed GPU has been checked")
    for command in ["status"], ["config", "validate", "--strict", str(node.dir / "config.yaml")]:
        assert ("has no effect, because no GPU has MIG" in " ".join(node.ndp(*command).split())) != has_mig
    node.write_config({"flags": {"migStrategy": "mixed"}})
    eventually(lambda: not plugin.status().get("migLayout"), "the node has no layout")
    assert "no GPU has MIG" not in node.ndp("status") + node.ndp("config", "validate", str(node.dir / "config.yaml"))


@pytest.mark.long
def test_a_layout_that_is_due_waits_for_the_driver(node):
    up(node)
    plugin = node.start_plugin(config=config("all-disabled"))
    until_state(plugin, "all-disabled")
    node.ndp("release")
    node.write_config(config("all-7g.80gb"))
    until_condition(plugin, "MigChangePending", "ndp resume")
    node.sim("driver gone")
    node.ndp("resume")
    until_condition(plugin, "MigChangePending", "until the driver is available")
    node.sim("driver back")
    until_state(plugin, "all-7g.80gb")
    assert "MigChangeFailed" not in plugin.log()


@pytest.mark.long
def test_a_step_that_cannot_open_the_driver_blames_no_monitor(node):
    up(node)
    plugin = node.start_plugin(config=config("all-disabled"))
    until_state(plugin, "all-disabled")
    node.sim("function --function nvmlInitWithFlags --error driver-not-loaded")
    node.write_config(config("all-7g.80gb") | {"health": {"grace": "300ms"}})  # the round ends only after it
    assert until_condition(plugin, "MigChangeFailed")["nextStep"] == "ndp tries again"
    node.sim("function --function nvmlInitWithFlags --ok")
    until_state(plugin, "all-7g.80gb")


def test_what_cannot_work_is_refused_and_changes_nothing(node):
    up(node, gpus=2)
    plugin = node.start_plugin(config=own(node, f"{on('7g.80gb: 1')}, {on('3g.40gb: 2, 1g.10gb: 1', [1])}"))
    until_condition(plugin, "MigLayoutRefused", "GPU 1", "1 × 1g.10gb and 2 × 3g.40gb")
    node.wait_for(allocatable=2)
    for entries, why in [
        (on("1g.5gb: 7"), "no profile 1g.5gb; it has 1g.10gb (up to 7)"),
        (on("5c.7g.80gb: 1"), "no compute instance of 5"),
        (on("1g10gb: 1"), "(line 3): not a MIG profile"),
        (on("1g.10gb: -1"), "-1: expected the number"),
        (on("", "0"), "a list of indices"),
        (on("", [9]), "this node has no GPU 9; it has 0, 1"),
        ("{devices: all, mig-enabled: true}", "has no mig-devices"),
        ("{devices: all, mig-enabled: false, device-filters: x}", 'unknown key "device-filters"'),
        ("{devices: all, mig-enabled: false, device-filter: 0x20B010DE}", "none of this node's GPUs"),
    ]:
        assert why in diff(node, own(node, entries), ok=False)
    assert 'did you mean "all-balanced"' in diff(node, config("all-balance"), ok=False)
    for flags, why in [({"migStrategy": "single"}, "one kind"), ({"migStrategy": "none"}, "advertises no MIG"),
                       ({"plugin": {"deviceIDStrategy": "index"}}, "expected uuid")]:
        assert why in diff(node, config("all-balanced") | {"flags": flags}, ok=False)
    node.sim("mig --gpu 0 --permission off")
    node.until_called("nvmlDeviceGetCount_v2", 2)
    node.write_config(config("all-balanced"))
    until_condition(plugin, "MigLayoutRefused", "privileged")
    assert not CHANGES & set(node.calls())


def test_a_driver_that_lists_profiles_only_in_mig_mode(node):
    up(node, gpus=2)
    node.sim("set --hide-mig-profiles 1")
    plugin = node.start_plugin(config=config("all-1g.5gb"))
    node.wait_for(allocatable=2)
    assert plugin.conditions("MigLayoutRefused") and node.calls()["nvmlDeviceSetMigMode"] == 2
    plugin.stop()
    plugin = node.start_plugin(config=config("all-balanced"))
    node.wait_for(MIG + "3g.40gb", allocatable=2)
    plugin.stop()
    until_state(node.start_plugin(config=config("all-disabled")), "all-disabled")
    assert profiles(node) == [None, None]


def test_it_gives_way_to_nvidias_service_and_to_a_second_instance(node):
    up(node)
    node.partition(0, "3g.40gb")
    link = node.root / "etc/systemd/system/multi-user.target.wants/nvidia-mig-manager.service"
    link.parent.mkdir(parents=True)
    os.symlink("/usr/lib/systemd/system/nvidia-mig-manager.service", link)
    old = node.start_plugin("--mig-strategy=mixed")
    node.wait_for(MIG + "3g.40gb", allocatable=1)
    plugin = node.start_plugin(config=config("all-3g.40gb"))
    until_condition(plugin, "MigManagerRuns")
    link.unlink()
    until_condition(plugin, "MigChangePending", "no other")
    assert not CHANGES & set(node.calls())
    old.stop()
    node.wait_for(MIG + "3g.40gb", allocatable=2)


@pytest.mark.long
def test_labels_choose_the_layout_and_events_name_the_pods(agent):
    node, api = agent.node, agent.api
    up(node)
    node.partition(0, "3g.40gb")
    label(api, {"nvidia.com/mig.config": "all-3g.40gb", "nvidia.com/gpu.deploy.mig-manager": "true"})
    plugin = node.start_plugin("--mig-from-label", "--mig-layout=all-disabled", f"--agent-dir={agent.link.parent}")
    until_condition(plugin, "MigChangePending", "labels")
    start(agent)
    until_condition(plugin, "MigManagerRuns")
    node.wait_for(MIG + "3g.40gb", allocatable=1)
    node.allocate(1, MIG + "3g.40gb", pod="train")
    assert not CHANGES & set(node.calls()) and STATE not in plugin.status()["labels"]

    label(api, {"nvidia.com/gpu.deploy.mig-manager": "false"})
    eventually(lambda: labels(api)[STATE] == "success", "the state is success")
    assert profiles(node) == [["3g.40gb"] * 2]
    label(api, {"nvidia.com/mig.config": None})
    eventually(lambda: "waits for pod train" in api.objects[f"{EVENTS}/n1.migchangepending"]["message"], "an event")
    eventually(lambda: labels(api)[STATE] == "pending", "the state is pending")
    label(api, {"nvidia.com/mig.config": "nonsense"})
    eventually(lambda: labels(api)[STATE] == "failed" and api.objects[f"{EVENTS}/n1.miglayoutrefused"], "it has failed")
    eventually(lambda: not node.unhealthy(MIG + "3g.40gb"), "the devices are offered again")

    label(api, {"nvidia.com/mig.config": "all-disabled"})  # the rollback of docs/sharing.md
    node.do("release", pod="train")
    node.wait_for(allocatable=1)
    eventually(lambda: labels(api)[STATE] == "success", "the GPU is whole again")


def test_the_service_gets_the_layout_from_the_pod_and_is_ready_with_it(agent):
    node = agent.node
    up(node, "dgx-a100-80")
    node.partition(0, "")
    service = start_service(node)
    file = own(node, on("3g.40gb: 1"))["mig"]["configFile"]
    pod = node.start_plugin("--mig-from-label", f"--mig-config-file={file}", f"--agent-dir={agent.link.parent}")
    label(agent.api, {"nvidia.com/mig.config": "mine"})
    start(agent)
    node.wait_for(MIG + "3g.40gb", allocatable=1)
    own(node, on("3g.40gb: 2"))
    node.wait_for(MIG + "3g.40gb", allocatable=2)
    node.allocate(1, MIG + "3g.40gb", pod="train")
    pod.stop()
    service.stop()
    os.unlink(file)
    node.sim("boot")
    # Until the driver comes, the service has a list with only the pod's device.
    node.sim("driver gone")
    create = "function --function nvmlGpuInstanceCreateComputeInstance"
    node.sim(create, "--hang")
    service = Service(node)
    eventually(lambda: service.status()["resources"], "there is a list")
    node.sim("driver back")
    while "being set up" not in (heard := service.until_notified("\n")):
        assert "READY" not in heard
    node.sim(create, "--ok")
    service.until_notified("READY=1")
    assert profiles(node) == [["3g.40gb"] * 2]
