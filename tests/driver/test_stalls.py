"""A GPU's firmware stops answering, and its calls hold the kernel's locks until they time out.

The library is real. The locks and the timeouts are our model, and all times are about 15 times shorter than on
a node. The tests count polls and timeouts, not seconds.

With 550, nvidia-persistenced runs and NVML has the sensor page, so only a few of ndp's queries reach the firmware.
"""

import pytest

from support.realnvml.apis import APIS, DraApi
from support.realnvml.client import Client
from support.realnvml.machine import RELEASE, uuid, write
from support.sim.node import eventually

pytestmark = pytest.mark.long
PLUGIN_SETUPS = [pytest.param("535", "device-plugin", marks=RELEASE), ("550", "device-plugin")]
scene = pytest.mark.parametrize(("branch", "api"), [*PLUGIN_SETUPS, pytest.param("550", "dra", marks=RELEASE)])
main_scene = pytest.mark.parametrize(("branch", "api"),
                                     [*PLUGIN_SETUPS, pytest.param("535", "dra", marks=RELEASE), ("550", "dra")])
ALL = {uuid(gpu) for gpu in range(8)}
TIMEOUT_S = 2


def config(watchdog="12s", **recovery):
    """The watchdog is longer than the five tries that NVML makes if a timeout meets the temperature."""
    return {"rescanInterval": "2s", "health": {"watchdog": watchdog, "grace": "2s", "polling": {"interval": "2s"},
                                               "recovery": {"holdOff": "4s", "probeInterval": "600ms", **recovery}}}


def serve(machine, branch, api, **settings):
    machine.boot(branch)
    if branch == "550":
        machine.grant_sensor_page().start_persistenced()
    served = APIS[api](machine).start(config=config(**settings))
    served.until_offered(ALL)
    machine.until_polled(7, 2)
    return served


def without(*gpus):
    return ALL - set(map(uuid, gpus))


def blamed(served):
    return {each["gpu"] for each in served.plugin.conditions(blocks=True) if "gpu" in each}


def ever_unhealthy(served):
    """The GPUs that any list for the kubelet has had as Unhealthy. With DRA, only the present taints are known."""
    if isinstance(served, DraApi):
        return ALL - served.offered()
    return {each["id"] for sent in served.node.lists() for each in sent["devices"] if each["health"] != "Healthy"}


def assert_left_alone(machine, *gpus):
    """Over more polls than the first two pauses last."""
    machine.until_polled(7)
    before = [machine.gpus[gpu].firmware_calls for gpu in gpus]
    machine.until_polled(7, 7)
    assert [machine.gpus[gpu].firmware_calls for gpu in gpus] == before


def start_monitor(gpu):
    """Another program that asks the GPU again and again, as DCGM does."""
    monitor = Client()
    # Each call must reach the firmware. NVML 550 reads other values from the sensor page, and caches "not supported".
    query = "nvmlDeviceGetPcieReplayCounter(watched)"
    assert monitor.ask(f"nvmlInit(); watched = gpu({gpu}); {query}") == 0
    monitor.begin(f"keep_asking(lambda: {query})")
    return monitor


@main_scene
def test_after_xid_119_one_gpu_is_out_and_is_asked_nothing(machine, branch, api):
    served = serve(machine, branch, api)
    bystander = Client()
    bystander.ask("nvmlInit(); own = gpu(0); None")
    machine.gpus[1].stop_firmware(TIMEOUT_S)
    served.plugin.until_unhealthy(uuid(1), "Xid119")
    assert_left_alone(machine, 1)
    assert served.offered() == without(1) and blamed(served) == {uuid(1)}
    assert ever_unhealthy(served) == {uuid(1)}
    assert len(served.start_pod("rest", 7)) == 7
    assert bystander.ask("nvmlDeviceGetNvLinkState(own, 0)") == 1

    machine.gpus[1].heal()
    served.node.ndp("health", "clear", "1")
    served.until_offered(ALL)


@scene
def test_without_an_xid_it_is_probed_now_and_then_and_returns_by_itself(machine, branch, api):
    served = serve(machine, branch, api)
    gpu = machine.gpus[1]
    gpu.stop_firmware(TIMEOUT_S, logged=False)
    served.until_offered(without(1))
    first = gpu.timeouts
    machine.until_polled(7, 8)
    # The pauses last 2, 4 and 8 polls. A probe ends at its first timeout.
    assert 1 <= gpu.timeouts - first <= 3
    assert ever_unhealthy(served) == {uuid(1)}
    gpu.heal()
    served.until_offered(ALL)


@pytest.mark.parametrize("bad", [(0, 3), (1, 3, 5)], ids=["two", "three"])
@scene
def test_several_stalled_gpus_cost_only_themselves(machine, branch, api, bad):
    served = serve(machine, branch, api)
    for gpu in bad:
        machine.gpus[gpu].stop_firmware(TIMEOUT_S)
    for gpu in bad:
        served.plugin.until_unhealthy(uuid(gpu), "Xid119")
    served.until_offered(without(*bad))
    assert_left_alone(machine, *bad)
    assert served.offered() == without(*bad) and blamed(served) == set(map(uuid, bad))


@scene
def test_the_xid_of_another_gpu_during_a_timeout_is_seen(machine, branch, api):
    served = serve(machine, branch, api)
    gpu = machine.gpus[1]
    gpu.stop_firmware(TIMEOUT_S)
    eventually(lambda: gpu.waiting or gpu.timeouts, "a call waits")
    machine.xid(2, 48)
    served.plugin.until_unhealthy(uuid(2), "Xid48")
    served.until_offered(without(1, 2))


@pytest.mark.parametrize("hanging", [[1], range(8)], ids=["one GPU", "the whole driver"])
@scene
def test_if_a_call_never_returns_all_gpus_are_out_and_no_good_one_is_blamed(machine, branch, api, hanging):
    served = serve(machine, branch, api, watchdog="4s", autoReset=True)
    for gpu in hanging:
        machine.gpus[gpu].hangs = True
    served.until_offered(0)
    assert blamed(served) <= ({uuid(1)} if hanging == [1] else set())
    for gpu in machine.gpus:
        gpu.heal()
    served.until_offered(ALL)
    assert [gpu.drains for gpu in machine.gpus] == [0] * 8


@scene
def test_if_another_program_hangs_in_the_driver_no_gpu_is_blamed(machine, branch, api):
    """ndp's calls only wait for the locks, and the first of them is for a good GPU."""
    served = serve(machine, branch, api, watchdog="4s", autoReset=True)
    with machine.paused(served.plugin.process):
        start_monitor(1)
        machine.gpus[1].hangs = True
        eventually(lambda: machine.gpus[1].waiting, "the monitor hangs")
    served.until_offered(0)
    assert blamed(served) == set()
    machine.gpus[1].heal()
    served.until_offered(ALL)
    assert [gpu.drains for gpu in machine.gpus] == [0] * 8


@scene
def test_beside_a_monitor_that_keeps_asking_good_gpus_get_no_fault(machine, branch, api):
    served = serve(machine, branch, api)
    monitor = start_monitor(1)
    machine.gpus[1].stop_firmware(TIMEOUT_S)
    eventually(lambda: machine.gpus[1].timeouts >= 10 or blamed(served) - {uuid(1)}, "ten timeouts", pause=0.1)
    assert blamed(served) == {uuid(1)}
    monitor.end()
    served.until_offered(without(1))


@scene
def test_a_driver_that_gives_up_after_three_timeouts_costs_one_gpu(machine, branch, api):
    served = serve(machine, branch, api)
    start_monitor(1)
    machine.gpus[1].give_up_after = 3
    machine.gpus[1].stop_firmware(TIMEOUT_S)
    eventually(lambda: machine.gpus[1].timeouts >= 3, "the driver gives up")
    machine.until_polled(7, 3)
    served.until_offered(without(1))
    assert blamed(served) == {uuid(1)}


@scene
def test_after_a_restart_the_stalled_gpu_is_still_left_alone(machine, branch, api):
    served = serve(machine, branch, api)
    machine.gpus[1].stop_firmware(TIMEOUT_S)
    served.plugin.until_unhealthy(uuid(1), "Xid119")
    assert served.plugin.stop() == 0
    if api != "dra":
        served.until_offered(0)
    served.start(config=config()).until_offered(without(1))
    assert_left_alone(machine, 1)
    assert served.offered() == without(1)


@main_scene
def test_after_a_restart_beside_an_unknown_stall_the_good_gpus_return(machine, branch, api):
    served = serve(machine, branch, api)
    assert served.plugin.stop() == 0
    machine.gpus[1].stop_firmware(TIMEOUT_S, logged=False)
    served.start(config=config())
    machine.until_polled(7, 2)
    served.until_offered(without(1))
    assert blamed(served) == {uuid(1)}
    machine.gpus[1].heal()
    served.until_offered(ALL)


@scene
def test_auto_reset_tries_once_after_xid_119(machine, branch, api):
    """nvidia-smi refuses to reset a GPU whose firmware fails, and each try stalls all GPUs."""
    served = serve(machine, branch, api, autoReset=True)
    calls = machine.record_smi()
    machine.gpus[1].stop_firmware(TIMEOUT_S)
    eventually(lambda: served.plugin.conditions(reason="ResetFailed", gpu=uuid(1)), "the reset fails", 120, 0.1)
    served.until_offered(without(1))
    tried = calls.read_text()
    assert tried and tried.count("--gpu-reset") <= 1
    assert_left_alone(machine, 1)
    assert calls.read_text() == tried and served.offered() == without(1)


@scene
def test_auto_reset_cures_xid_119_if_the_firmware_answers_again(machine, branch, api):
    served = serve(machine, branch, api, autoReset=True)
    machine.kernel.log_xid(1, 119)
    eventually(lambda: machine.gpus[1].resets, "the GPU is reset")
    served.until_offered(ALL)
    assert [gpu.resets for gpu in machine.gpus] == [gpu == 1 for gpu in range(8)]


@scene
def test_good_gpus_on_a_slow_host_stay_healthy(machine, branch, api):
    """Calls take longer than ndp's limit for a slow failure, but they work."""
    served = serve(machine, branch, api, watchdog="60s")
    machine.gpus[1].delay_ms = 1000
    machine.until_polled(1, 3)
    assert ever_unhealthy(served) == set()


def test_the_sensor_page_hides_a_failed_firmware_but_not_from_ndp(machine):
    served = serve(machine, "550", "device-plugin")
    bystander = Client()
    bystander.ask("nvmlInit(); watched = gpu(1); nvmlDeviceGetTemperature(watched, 0)")
    machine.gpus[1].stop_firmware(0, logged=False)
    assert bystander.ask("nvmlDeviceGetTemperature(watched, 0)") == 41
    served.plugin.until_unhealthy(uuid(1), "DriverError")
    served.until_offered(without(1))


def test_under_nvidias_runtime_a_stalled_only_gpu_does_not_end_a_restarted_plugin(machine):
    served = APIS["device-plugin"](machine.boot("550", gpus=1))
    root = served.node.root = served.node.dir / "container"
    write(root / "proc/self/mountinfo", "1 0 0:50 / / rw - overlay overlay rw\n")
    for path in "sys", "dev", "proc/driver", "proc/sys", "proc/devices":
        (root / path).symlink_to(f"/{path}")
    served.start(config=config(), driver_root="none").until_offered(1)
    assert served.plugin.stop() == 0
    machine.gpus[0].stop_firmware(TIMEOUT_S, logged=False)
    plugin = served.start(config=config(), driver_root="none").plugin
    eventually(lambda: plugin.process.poll() or plugin.log().count("driver session opened") > 1, "it retries", 120, 0.1)
    assert plugin.process.poll() is None
    machine.gpus[0].heal()
    served.until_offered(1)
