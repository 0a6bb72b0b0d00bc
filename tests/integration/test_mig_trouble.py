"""With MIG too, one problem costs at most one GPU, and the last layout that worked comes back."""

import os
import signal

import pytest
from simnode import GPU, eventually, quick
from simsmi import Smi
from test_mig_layouts import MIG, config, diff, on, own, profiles, until_condition, until_state, up, uuids

SINGLE = "--mig-strategy=single"
HALF = MIG + "3g.40gb"
HALVES = ["3g.40gb"] * 2


def reboot(node):
    for plugin in node.plugins:
        plugin.kill()
    node.sim("boot")
    node.do("restart")


def until_ready(plugin):
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")


def test_a_faulty_and_a_fenced_gpu_stay_as_they_are_and_block_no_other(node):
    up(node, gpus=4)
    wanted = config("all-3g.40gb")
    node.start_plugin(SINGLE, config=wanted)
    node.wait_for(allocatable=8)
    node.ndp("health", "fence", "2", "--reason=mine")
    reboot(node)
    node.sim("set --gpu 3 --remap-failure 1")
    seen = len(node.lists())
    plugin = node.start_plugin(SINGLE, config=wanted)
    first = eventually(lambda: node.lists()[seen], "there is a list")
    assert profiles(node) == [HALVES, HALVES, None, None]
    assert {each["id"] for each in first["devices"] if each["health"] == "Healthy"} == uuids(node)
    assert plugin.conditions("no longer fenced", reason="MigChangePending", gpu=node.uuid(2))
    assert "GPU 2 gets its MIG layout only when it is no longer fenced" in diff(node, wanted)
    eventually(lambda: plugin.status()["labels"]["nvidia.com/gpu.product"].endswith("MIG-3g.40gb"), "the label")


@pytest.mark.long
def test_with_single_a_held_device_blocks_no_new_one(node):
    up(node, gpus=2)
    node.start_plugin(SINGLE, config=config("all-7g.80gb"))
    node.wait_for(allocatable=2)
    old = uuids(node)
    node.allocate(1, pod="train")
    node.write_config(config("all-3g.40gb"))
    eventually(lambda: HALVES in profiles(node), "the free GPU has changed", pause=0.1)
    node.wait_for(allocatable=2)
    assert sorted(profiles(node)) == [HALVES, ["7g.80gb"]]
    for sent in node.lists():
        assert len({each["id"] in old for each in sent["devices"] if each["health"] == "Healthy"}) <= 1


def test_with_single_a_reset_costs_only_the_devices_of_its_gpu(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    for gpu in 0, 1:
        node.partition(gpu, "3g.40gb*2")
    Smi(node)
    node.kubelet_dir.mkdir(exist_ok=True)  # without a kubelet, a reset waits for no admission
    plugin = node.start_plugin(SINGLE)
    eventually(lambda: plugin.status()["resources"], "there are devices")
    assert "you must create them again" in node.ndp("reset", "1")
    assert profiles(node) == [HALVES, []]
    node.start_kubelet()
    node.wait_for(allocatable=2)


def test_the_next_gpu_lists_the_profiles_if_the_first_one_fails(node):
    up(node, gpus=2)
    node.sim("set --hide-mig-profiles 1")
    node.sim("function --function nvmlDeviceSetMigMode --gpu 0 --error=unknown")
    node.start_plugin(config=config("all-3g.40gb"))
    eventually(lambda: profiles(node) == [None, HALVES], "the good GPU has the layout", pause=0.1)


def test_the_last_layout_that_worked_comes_back_and_the_pod_is_not_ready(node):
    up(node, gpus=2)
    mine = f"{on('3g.40gb: 2')}, {{devices: [1], device-filter: 0x233010DE, mig-enabled: false}}"
    wanted = own(node, mine)
    file = node.dir / "layouts.yaml"
    plugin = node.start_plugin(config=wanted)
    until_state(plugin, "mine")
    before = uuids(node)
    typo = "  other: [{devices: all, mig-enable: false}]\n"
    for damage, args, why in [
        (lambda: file.write_text(file.read_text() + typo), [], "mig-enable"),
        (file.unlink, [], "layouts.yaml"),
        (lambda: own(node, on("3g.40gb: 3")), [], "not enough"),
        (lambda: node.write_config({}), ["--mig-layout=all-balance"], "all-balanced"),
    ]:
        damage()
        if not args:
            until_condition(plugin, "MigLayoutRefused", why)
            assert plugin.get("/readyz")[0] == 503 and uuids(node) == before
        reboot(node)
        plugin = node.start_plugin(f"--config-file={node.dir / 'config.yaml'}", *args)
        node.wait_for(HALF, allocatable=2)
        assert profiles(node) == [HALVES, None] and uuids(node) == before
        until_condition(plugin, "MigLayoutRefused", why, "keeps the layout mine")
        code, text = plugin.get("/readyz")
        assert code == 503 and why in text and plugin.status()["migLayout"]["state"] == "failed"
    plugin.kill()
    until_ready(node.start_plugin(config=own(node, mine)))


def test_an_automatic_reset_knows_the_layout_of_a_gpu_that_cannot_be_read(node):
    up(node, gpus=2)
    wanted = own(node, "{devices: all, device-filter: 0x233010DE, mig-enabled: true, mig-devices: {3g.40gb: 2}}")
    plugin = node.start_plugin(config=wanted)
    node.wait_for(HALF, allocatable=4)
    node.allocate(4, HALF, pod="train")
    plugin.stop()
    node.sim("gpu --gpu 1 --state reset-required")
    plugin = node.start_plugin(config=wanted | {"health": {"recovery": {"autoReset": True}}})
    assert until_condition(plugin, "ResetWaits", "train")["gpu"] == node.uuid(1)
    assert "AutoResetSkipped" not in plugin.log()


def test_a_gpu_that_no_longer_fits_the_layout_costs_only_itself(node):
    up(node, gpus=2)
    wanted = own(node, on("3g.40gb: 2"))
    until_state(node.start_plugin(SINGLE, config=wanted), "mine")
    reboot(node)
    node.sim("function --function nvmlDeviceGetGpuInstanceProfileInfo --gpu 1 --error=no-permission")
    plugin = node.start_plugin(SINGLE, config=wanted)
    node.wait_for(capacity=3, allocatable=2)
    assert profiles(node) == [HALVES, None] and node.unhealthy() == {node.uuid(1)}
    assert plugin.get("/readyz")[0] == 503


@pytest.mark.parametrize("stored_by", ["this release", "fbdd589"])
def test_after_a_rollback_divided_gpus_are_not_offered_whole(node, stored_by):
    up(node, "dgx-a100-80", gpus=2)
    plugin = node.start_plugin(config=own(node, on("3g.40gb: 2", [0])))
    until_state(plugin, "mine")
    plugin.stop()
    if stored_by == "fbdd589":
        (node.kubelet_dir / ".ndp-mig-layout").unlink()
    seen = len(node.lists())
    for _ in "rollback", "reboot":
        plugin = node.start_plugin(config={})
        node.wait_for(capacity=2, allocatable=1)
        assert plugin.conditions(reason="MigModeIgnored", gpu=node.uuid(0), blocks=True)
        code, text = plugin.get("/readyz")
        assert code == 503 and "all-disabled" in text
        reboot(node)
    assert all(each["health"] == "Unhealthy" for sent in node.lists()[seen:] for each in sent["devices"]
               if each["id"] == node.uuid(0))

    # A layout that was removed on purpose does not come back.
    plugin = node.start_plugin("--mig-layout=nonsense")
    assert "keeps" not in until_condition(plugin, "MigLayoutRefused")["message"] and not uuids(node)
    plugin.kill()
    plugin = node.start_plugin("--mig-strategy=none", config=config("all-disabled"))
    until_ready(plugin)
    node.wait_for(GPU, allocatable=2)


def test_an_a100_changes_its_mode_beside_nvidia_persistenced_also_after_a_kill(node):
    up(node, "dgx-a100-80", gpus=2)
    node.sim("set --persistenced-socket 0")
    node.sim("set --gpu 1 --persistence 0")
    smi = Smi(node)
    hold = smi.hold("-pm 0")
    plugin = node.start_plugin(config=config("all-3g.40gb"))
    pid = smi.until_held()
    plugin.kill()
    os.killpg(pid, signal.SIGKILL)
    hold.unlink()
    assert not smi.has_persistence(0)
    plugin = node.start_plugin(config=config("all-3g.40gb"))
    node.wait_for(HALF, allocatable=4)
    eventually(lambda: smi.has_persistence(0), "persistence mode is on again", pause=0.1)
    assert not smi.has_persistence(1) and not plugin.conditions(reason="ResetFailed")


def test_a_change_that_monitoring_has_interrupted_can_be_taken_back(node):
    up(node)
    node.partition(0, "7g.80gb")
    node.sim("set --instances-open 1")
    plugin = node.start_plugin(config=config("all-1g.10gb"))
    assert "DCGM" in until_condition(plugin, "MigChangeFailed", "use")["nextStep"]
    assert profiles(node) == [[]]
    node.write_config(config("all-7g.80gb"))
    node.wait_for(MIG + "7g.80gb", allocatable=1)
    until_state(plugin, "all-7g.80gb")


@pytest.mark.parametrize(("layout", "resource"), [("all-disabled", GPU), ("all-7g.80gb", MIG + "7g.80gb")])
def test_instances_that_keep_a_gpu_out_of_the_fabric_are_destroyed(node, layout, resource):
    up(node)
    node.sim("set --fabric in-progress")
    node.partition(0, "3g.40gb*2")
    node.sim("set --fabric completed")
    node.start_plugin(config=config(layout) | quick())
    node.wait_for(resource, allocatable=1)
