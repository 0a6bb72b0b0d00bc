"""With MIG too, one problem costs at most one GPU, and the last layout that worked comes back."""

import concurrent.futures
import os
import signal

import pytest

from support.sim.mig_layouts import MIG, config, diff, on, own, profiles, until_condition, until_state, up, uuids
from support.sim.node import GPU, eventually, quick
from support.sim.smi import Smi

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
    assert ("GPU 2: the change to the MIG layout all-3g.40gb waits until the GPU is no longer fenced"
            in diff(node, wanted))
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
    assert "you must recreate them" in node.ndp("reset", "1")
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
    plugin = node.start_plugin(config=config("all-1g.10gb") | {"rescanInterval": "1h"})
    assert "DCGM" in until_condition(plugin, "MigChangeFailed", "use")["nextStep"]
    assert profiles(node) == [["7g.80gb"]]
    node.wait_for(MIG + "7g.80gb", allocatable=1)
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


@pytest.mark.long
def test_a_step_that_hangs_stops_only_what_needs_the_driver_closed(node):
    up(node, gpus=2)
    hang = "function --function nvmlDeviceSetMigMode --gpu 0"
    node.sim(hang, "--hang")
    impatient = {"health": {"watchdog": "5s"}}
    plugin = node.start_plugin(config=config("all-3g.40gb") | impatient)
    node.wait_for(HALF, allocatable=2)
    assert profiles(node) == [None, HALVES]
    assert plugin.conditions("does not finish", reason="Maintenance", gpu=node.uuid(0))
    node.allocate(1, HALF, pod="train")
    node.write_config(config("all-7g.80gb") | impatient)
    waiting = until_condition(plugin, "MigChangePending", "a driver call of GPU 0 that hangs")
    assert waiting["gpu"] == node.uuid(1) and "reboot" in waiting["nextStep"]
    eventually(lambda: plugin.conditions(reason="MigChangePending", pods=["train"]), "the pod is seen")
    assert not plugin.conditions(awaitsPods=True)  # deleting it would not help
    node.do("release", pod="train")
    node.sim(hang, "--ok")
    until_state(plugin, "all-7g.80gb")


@pytest.mark.long
def test_a_gpu_whose_calls_hang_does_not_keep_the_layout_from_the_others(node):
    up(node, gpus=2)
    plugin = node.start_plugin(config=config("all-disabled") | quick(watchdog="5s"))
    until_state(plugin, "all-disabled")
    node.sim("function --function nvmlDeviceGetMemoryInfo --gpu 0 --hang")
    until_condition(plugin, "GpuHangs")
    node.write_config(config("all-3g.40gb") | quick(watchdog="5s"))
    # ndp first gives the driver 30 s to close.
    eventually(lambda: profiles(node) == [None, HALVES], "the good GPU has the layout", limit_s=180, pause=0.5)
    node.wait_for(HALF, allocatable=2)


def test_a_layout_for_larger_nodes_works_on_a_smaller_one(node):
    up(node, gpus=2)
    larger = f"{on('3g.40gb: 2', [0, 1, 2, 3])}, {{devices: [4, 5, 6, 7], mig-enabled: false}}"
    until_state(node.start_plugin(config=own(node, larger)), "mine")
    node.wait_for(HALF, allocatable=4)


def test_a_layout_with_an_index_that_the_node_lacks_is_refused(node):
    up(node, gpus=2)
    other_model = "{devices: [7], device-filter: 0x20B010DE, mig-enabled: false}"
    plugin = node.start_plugin(config=own(node, f"{on('3g.40gb: 2', [0, 1])}, {other_model}"))
    until_state(plugin, "mine")
    mistyped = own(node, on("3g.40gb: 2", [0, 11]))
    until_condition(plugin, "MigLayoutRefused", "no GPU 11")
    until_state(plugin, "mine", "failed")
    reboot(node)
    node.start_plugin(config=mistyped)
    node.wait_for(HALF, allocatable=4)

    # An earlier release has accepted such a layout, and has not stored it.
    reboot(node)
    for file in node.kubelet_dir.rglob(".ndp-mig-layout"):
        file.unlink()
    plugin = node.start_plugin(config=mistyped)
    until_condition(plugin, "MigLayoutRefused", "the GPUs that it names keep it")
    eventually(lambda: profiles(node) == [HALVES, None], "GPU 0 has its devices", pause=0.1)


def test_while_the_last_layout_is_restored_the_next_step_is_to_correct_the_refused_one(node):
    up(node, gpus=2)
    until_state(node.start_plugin(config=own(node, on("3g.40gb: 2"))), "mine")
    reboot(node)
    node.sim("function --function nvmlDeviceSetMigMode --gpu 1 --error=unknown")
    plugin = node.start_plugin(config=own(node, on("3g.40gb: 3")))
    failed = until_condition(plugin, "MigChangeFailed")
    assert failed["message"].startswith("the return to the last MIG layout that worked (mine) has failed")
    assert failed["nextStep"].startswith("first correct the refused layout mine")


def test_devices_that_a_step_has_destroyed_are_not_offered_after_a_restart_during_a_release(node):
    up(node)
    node.partition(0, "7g.80gb")
    old = uuids(node)
    hang = "function --function nvmlDeviceCreateGpuInstanceWithPlacement"
    node.sim(hang, "--hang")
    plugin = node.start_plugin(config=config("all-3g.40gb"))
    eventually(lambda: profiles(node) == [[]], "the old device is destroyed", pause=0.1)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(node.ndp, "release", ok=False)
        eventually(lambda: plugin.metric("ndp_driver_released") == 1, "the release has begun")
        plugin.kill()
    node.sim(hang, "--ok")
    plugin = node.start_plugin(config=config("all-3g.40gb"))
    assert "ndp resume" in until_condition(plugin, "under way")["nextStep"]
    assert not [each for sent in node.lists() for each in sent["devices"]
                if each["id"] in old and each["health"] == "Healthy"]
    node.ndp("resume")
    node.wait_for(HALF, allocatable=2)
