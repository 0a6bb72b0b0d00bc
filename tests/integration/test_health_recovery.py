"""What makes a GPU Unhealthy, and what makes it Healthy again."""

import json
import time

import pytest

from support.sim.node import GPU, LASTING, eventually, quick


def test_a_fault_comes_back_after_hold_off_and_probes(node):
    """After each relapse this takes twice as long."""
    hold_off_s = 0.3
    node.serve(config=quick(recovery={"holdOff": "300ms"}))
    node.await_events()
    for relapses in range(3):
        began = time.monotonic()  # the kubelet may hear of the fault late
        node.xid(1, 61)
        # Uses the lists that the kubelet got, because polling could miss a short state.
        eventually(lambda: len(node.lists()) == 3 + 2 * relapses, "gone and back")
        *_, before, gone, back = node.lists()
        assert [entry["healthy"] for entry in (before, gone, back)] == [8, 7, 8]
        assert node.seconds(back) - began >= hold_off_s * 2**relapses


def test_polls_find_what_no_event_tells(node):
    """Each GPU has another problem."""
    node.up()
    node.sim("set --gpu 1 --remap-failure 1")
    node.sim("set --gpu 2 --remap-pending 1")
    node.partition(7, "7g.80gb")
    node.sim("mig --gpu 7 --permission off")  # as in a container without privileges
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(capacity=8, allocatable=6)
    (first,) = node.lists()
    assert {each["id"] for each in first["devices"] if each["health"] == "Unhealthy"} == {node.uuid(1), node.uuid(7)}
    assert plugin.conditions(reason="RowRemapPending", gpu=node.uuid(2), blocks=False)

    node.sim("set --gpu 0 --recovery-action 2")
    node.sim("set --gpu 2 --temperature 92")  # its shutdown threshold
    node.sim("set --gpu 3 --fabric in-progress")
    node.sim("set --gpu 4 --compute-mode prohibited")
    node.sim("gpu --gpu 5 --state reset-required")
    node.sim("gpu --gpu 6 --state lost")
    reasons = ["RecoveryAction", "RowRemapFailed", "TooHot", "NotInFabric", "ComputeProhibited", "GpuLost", "GpuLost"]
    for gpu, reason in enumerate(reasons):
        plugin.until_unhealthy(node.uuid(gpu), reason)
    node.wait_for(capacity=8, allocatable=0)
    assert plugin.conditions(reason="NoPermission", gpu=node.uuid(7), blocks=False)
    assert [each["reason"] for each in plugin.reasons(node.uuid(7))] == ["MigModeIgnored"]
    node.sim("clear")
    node.wait_for(capacity=8, allocatable=7)


def test_after_an_event_the_driver_is_asked_for_its_recovery_action(node):
    # Without polls, only events make the plugin ask.
    plugin = node.serve(config=quick(polling={"enabled": False}))
    node.await_events()
    node.xid(2, 154)  # GPU 2 needs no action
    for gpu, event in [(3, "--xid 154"), (4, "--event recovery-action"), (5, "--event fatal-poison"),
                       (6, "--event unavailable")]:
        node.sim(f"set --gpu {gpu} --recovery-action 1")
        node.sim(f"fault --gpu {gpu} {event}")
    began = time.monotonic()
    node.xid(7, 94)
    eventually(lambda: plugin.metric("ndp_xid_events_total", xid="94") == 1, "the XID is counted")
    node.sim("set --gpu 7 --recovery-action 4")  # the driver may be late
    # ndp's second and last query comes 2 s after the event. On a busy machine, the test can miss it.
    if time.monotonic() - began > 1:
        node.xid(7, 94)
    for gpu in (3, 4, 5, 6, 7):
        plugin.until_unhealthy(node.uuid(gpu), "RecoveryAction")
    node.wait_for(capacity=8, allocatable=3)
    assert plugin.reasons(node.uuid(2)) == []


def test_without_recovery_actions_few_things_prove_a_reset(node):
    """Drivers before 565 do not report them."""
    node.up("dgx-h100", "--gpus", "4")
    node.sim("set --recovery-action -1")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(capacity=4, allocatable=4)
    node.await_events()
    node.xid("1,2,3", 48)
    for gpu in (1, 2, 3):
        why = plugin.until_unhealthy(node.uuid(gpu), "Xid48")
        assert "ndp health clear" in why["nextStep"]
    node.sim("clear --gpu 1")  # lower counters prove nothing: they also follow from closing the driver
    node.sim("gpu --gpu 2 --state lost")
    plugin.until_unhealthy(node.uuid(2), "GpuLost")
    node.sim("gpu --gpu 2 --state ok")  # nor does this
    node.sim("gpu --gpu 3 --remove")
    plugin.until_unhealthy(node.uuid(3), "GpuMissing")
    node.sim("gpu --gpu 3 --add")
    plugin.until_healthy(node.uuid(3))
    node.wait_for(capacity=4, allocatable=2)
    node.ndp("health", "clear", "all")
    node.wait_for(capacity=4, allocatable=4)


@pytest.mark.long
def test_closing_the_driver_is_not_a_reset(node):
    """Without persistence mode it starts the GPUs again one after another, and some counters begin at 0."""
    node.up("dgx-h100", "--gpus", "4")
    node.sim("set --persistence 0 --init-ms 700 --recovery-action -1 --ecc-uncorrected 3")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick(watchdog="30s"))
    node.wait_for(capacity=4, allocatable=4)
    assert [entry["healthy"] for entry in node.lists()] == [4], "the first list has waited for all"
    node.await_events()
    node.xid(3, 48)
    plugin.until_unhealthy(node.uuid(3), "Xid48")
    node.ndp("release")
    node.ndp("resume")
    node.until_called("nvmlDeviceGetMemoryInfo", 40)  # ten polls in the new session
    assert plugin.reasons(node.uuid(3))


def test_faults_outlast_the_program_but_not_a_reset_or_a_reboot(node):
    node.up()
    node.start_kubelet()
    (node.kubelet_dir / ".ndp-health").write_text("{ not json")  # is replaced
    plugin = node.start_plugin(config=LASTING)
    node.wait_for(capacity=8, allocatable=8)
    node.await_events()
    node.xid("5,6", 79)
    before = plugin.until_unhealthy(node.uuid(6), "Xid79")
    moved = node.dir / "health"
    node.write_config(quick(recovery={"holdOff": "1h"}, stateFile=str(moved)))
    for gpu in (5, 6):
        uuid = node.uuid(gpu)
        eventually(lambda: json.loads(moved.read_text())["gpus"][uuid]["actionWasSet"], "all is saved in the new file")

    def restart(**recovery):
        """Returns the plugin and the ids that are Unhealthy in its first list."""
        lists = len(node.lists())
        started = node.start_plugin(config=quick(recovery=recovery, stateFile=str(moved)))
        first = eventually(lambda: node.lists()[lists:], "a list")[0]
        return started, {device["id"] for device in first["devices"] if device["health"] == "Unhealthy"}

    plugin.kill()
    plugin, unhealthy = restart(holdOff="1h")
    assert unhealthy == {node.uuid(5), node.uuid(6)}
    assert plugin.until_unhealthy(node.uuid(6), "Xid79")["since"] == before["since"]
    plugin.stop()
    node.sim("reset --gpu 5")
    plugin, _ = restart()
    node.wait_for(capacity=8, allocatable=7)
    plugin.stop()
    node.sim("boot")
    plugin, unhealthy = restart(holdOff="1h")
    assert unhealthy == set()
    # Without recovery a restart forgets faults, as with NVIDIA's plugin.
    eventually(lambda: node.xid(1, 61) or node.unhealthy(), "a fault is heard", pause=0.1)
    plugin.stop()
    _, unhealthy = restart(enabled=False)
    assert unhealthy == set()


def test_a_dead_imex_daemon_counts_only_if_pods_need_a_channel(node):
    """All GPUs then ask for the same recovery action, and none of them is faulty."""
    imex = {"channelIDs": [0], "required": False}
    node.up("gb200")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick() | {"imex": imex})
    node.wait_for(capacity=4, allocatable=4)
    node.sim("set --recovery-action 5")
    eventually(lambda: len(plugin.conditions(reason="ImexDomainFailed", blocks=False)) == 4, "a warning for each GPU")
    assert node.unhealthy() == set()
    node.write_config(quick() | {"imex": imex | {"required": True}})
    node.wait_for(capacity=4, allocatable=0)
    node.sim("set --recovery-action 0")
    node.wait_for(capacity=4, allocatable=4)


def test_a_storm_of_events_is_one_list_for_each_gpu(node):
    plugin = node.serve(config=LASTING)
    node.await_events()
    uuid = node.uuid(2)
    for _ in range(2):
        node.xid(2, 79, "--count", "2000")
    eventually(lambda: plugin.metric("ndp_xid_events_total", gpu=uuid, xid="79") == 4000, "all are counted")
    assert plugin.until_unhealthy(uuid, "Xid79")["count"] == 4000
    node.xid("0,1,3,4,5,6,7", 79, "--count", "200")
    node.wait_for(capacity=8, allocatable=0)
    assert len(node.lists()) <= 1 + 8
    assert sum(uuid in line for line in plugin.log().splitlines()) < 30


def test_a_fault_reaches_exactly_the_devices_that_it_is_about(node):
    """GPU 3 is in MIG mode. All devices but its compute instances are shared."""
    small, pair = "nvidia.com/mig-1g.10gb", "nvidia.com/mig-1c.2g.20gb"
    node.up()
    node.partition(3, "1c.2g.20gb*2,1g.10gb*5")
    node.start_kubelet()
    shared = {"sharing": {"timeSlicing": {"resources": [{"name": name, "replicas": 2} for name in (GPU, small)]}}}
    plugin = node.start_plugin("--mig-strategy=mixed", config=LASTING | shared)
    for resource, count in {GPU: 14, small: 10, pair: 2}.items():
        node.wait_for(resource, capacity=count, allocatable=count)
    node.await_events()
    # Two streams of other clients: one ends, one goes on.
    node.do("open-stream", resource=GPU, stream="A")
    node.do("close-stream", stream="A")
    node.do("open-stream", resource=GPU, stream="B")

    def unhealthy():
        return {device["id"] for resource in plugin.status()["resources"] for device in resource["devices"]
                if device["health"] == "Unhealthy"}

    def replicas(uuid):
        return {f"{uuid}::{number}" for number in range(2)}

    mig = node.gpus()[3]["mig"]
    halves = [each for each in mig if each["profile"] == "1c.2g.20gb"]
    one = next(each for each in mig if each["profile"] == "1g.10gb")
    every_slice = {half["uuid"] for half in halves}.union(
        *(replicas(each["uuid"]) for each in mig if each["profile"] == "1g.10gb"))
    for fault, devices in [
            ("--gpu 0 --xid 61", replicas(node.uuid(0))),
            (f"--gpu 3 --xid 61 --gi {one['gi']} --ci {one['ci']}", replicas(one["uuid"])),
            (f"--gpu 3 --xid 61 --gi {halves[0]['gi']}", {half["uuid"] for half in halves}),
            (f"--gpu 3 --xid 61 --gi {halves[1]['gi']} --ci {halves[1]['ci']}", {halves[1]["uuid"]}),
            ("--gpu 3 --xid 61", every_slice),
            # Only a reset of the whole GPU helps.
            (f"--gpu 3 --xid 95 --gi {one['gi']} --ci {one['ci']}", every_slice)]:
        node.sim(f"fault {fault}")
        assert eventually(unhealthy, fault) == devices, fault
        if fault.startswith("--gpu 0"):
            eventually(lambda: set(node.do("streams")["streams"]["B"]["unhealthy"]) == devices, "every stream has it")
        node.ndp("health", "clear", "all")
        if "95" not in fault:  # the driver still asks for a reset
            eventually(lambda: not unhealthy(), "cleared")


@pytest.mark.long
def test_with_health_checks_off_only_a_gpu_that_cannot_be_used_is_unhealthy(node):
    plugin = node.serve(config=quick(watchdog="1s"), env={"DP_DISABLE_HEALTHCHECKS": "all"})
    node.xid(0, 79)
    node.sim("set --gpu 1 --remap-failure 1 --temperature 200 --recovery-action 1")
    node.ndp("health", "fence", "2", "--reason", "out")
    node.sim("gpu --gpu 3 --remove")
    plugin.until_unhealthy(node.uuid(3), "GpuMissing")
    node.sim("gpu --gpu 4 --state hung")
    plugin.until_unhealthy(node.uuid(4), "GpuHangs")
    node.wait_for(capacity=8, allocatable=5)
    assert node.unhealthy() == {node.uuid(2), node.uuid(3), node.uuid(4)}
    assert "nvmlEventSetWait_v2" not in node.calls()
    node.write_config(quick(watchdog="1s", polling={"enabled": True}))  # for polls, the file has priority
    plugin.until_unhealthy(node.uuid(1), "RowRemapFailed")
