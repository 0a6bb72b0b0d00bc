"""When ndp reopens the driver for a GPU that it lacks, and that a slow or hung driver is not taken for a broken one."""

import pytest

from support.sim.node import WAIT_WITH_ENVVAR, eventually, logged, quick
from support.sim.pci import put_on_bus

pytestmark = pytest.mark.long
SCAN = "nvmlDeviceGetCount_v2"
CALM = quick(polling={"interval": "1s"}, recovery={"probeInterval": "1s"}) | {"rescanInterval": "1s"}
UNREADABLE = "function --function nvmlDeviceGetUUID --gpu 1 --error unknown"


def boot(node, gpus):
    node.up("pcie-t4", "--gpus", str(gpus))
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")  # the driver closes at once
    node.start_kubelet()


def remember_gpus(node, gpus):
    plugin = node.start_plugin()
    node.wait_for(allocatable=gpus)
    plugin.stop()
    node.wait_for(endpoints=0)


def start_with_injected_driver(node):
    """As with NVIDIA's runtime class, where ndp exits if its driver files are outdated."""
    (node.root / "proc/self").mkdir(exist_ok=True)
    (node.root / "proc/self/mountinfo").write_text("1 0 0:50 / / rw - overlay overlay rw\n")
    libraries = next(node.root.glob("usr/lib/*-gnu"))
    return node.start_plugin(config=CALM, driver_root="none", env={"LD_LIBRARY_PATH": str(libraries)})


def reopenings(plugin):
    return plugin.log().count("driver session refreshed")


def outlast_the_first_pause(node):
    node.until_called(SCAN, 13)


def test_a_gpu_off_the_bus_is_tried_only_when_it_is_back(node):
    boot(node, 2)
    remember_gpus(node, 2)
    address = node.gpus()[1]["pci"]
    node.sim("gpu --gpu 1 --remove")
    plugin = node.start_plugin(config=CALM)
    node.wait_for(capacity=2, allocatable=1)
    outlast_the_first_pause(node)
    assert reopenings(plugin) == 0
    put_on_bus(node, address, "nvidia")
    node.until_called(SCAN, 4)
    assert reopenings(plugin) >= 1


@pytest.mark.parametrize("scene", ["lost", "lost and never seen", "slow to open"])
def test_only_an_operator_reopens_the_driver_if_a_retry_is_useless_or_harmful(node, scene):
    boot(node, 2)
    config = CALM
    if scene == "lost":
        remember_gpus(node, 2)
    if scene == "slow to open":
        config = CALM | {"health": CALM["health"] | {"watchdog": "3s"}}
        node.sim("function --function nvmlInitWithFlags --latency 4s")
    node.sim(UNREADABLE if scene == "slow to open" else "gpu --gpu 1 --state lost")
    plugin = node.start_plugin(config=config)
    node.wait_for(allocatable=1)
    outlast_the_first_pause(node)
    assert reopenings(plugin) == 0
    node.ndp("health", "clear", "all")
    eventually(lambda: logged(plugin.log(), why="faults were cleared"), "the driver is reopened", pause=0.1)


@pytest.mark.parametrize("name", ["index", "address"])
def test_an_excluded_gpu_that_cannot_be_read_is_not_retried(node, name):
    boot(node, 2)
    node.sim(UNREADABLE)
    selector = 1 if name == "index" else node.gpus()[1]["pci"]
    plugin = node.start_plugin(config=CALM | {"devices": {"exclude": [selector]}})
    node.wait_for(allocatable=1)
    outlast_the_first_pause(node)
    assert reopenings(plugin) == 0


def test_a_slow_first_scan_ends_neither_the_session_nor_the_plugin(node):
    boot(node, 2)
    node.sim("function --function nvmlDeviceGetName --latency 23s")
    plugin = start_with_injected_driver(node)
    node.wait_for(allocatable=2)
    assert reopenings(plugin) == 0


def test_slow_scans_and_retries_beside_a_missing_gpu_cost_no_other(node):
    boot(node, 3)
    plugin = node.start_plugin(config=CALM)
    node.wait_for(allocatable=3)
    address = node.gpus()[0]["pci"]
    node.sim("gpu --gpu 0 --state lost")
    plugin.until_unhealthy(node.uuid(0), "GpuLost")
    node.sim("gpu --gpu 0 --remove")
    eventually(lambda: plugin.conditions(reason="GpuMissing"), "it has left the bus", pause=0.1)
    node.until_called(SCAN, 4)
    seen, before = len(node.lists()), reopenings(plugin)
    node.sim("function --function nvmlDeviceGetName --latency 3s")  # the first scan of each session asks for it
    put_on_bus(node, address, "nvidia")
    eventually(lambda: reopenings(plugin) >= before + 2, "it is tried at once, and after a pause", pause=0.1)
    assert "slow to answer" in plugin.log() and len(node.lists()) == seen


def test_if_the_only_gpu_is_lost_the_plugin_says_so_and_keeps_running(node):
    boot(node, 1)
    plugin = start_with_injected_driver(node)
    node.wait_for(allocatable=1)
    node.sim("gpu --gpu 0 --state lost")
    for restart in False, True:
        if restart:
            assert plugin.stop() == 0
            plugin = start_with_injected_driver(node)
        outlast_the_first_pause(node)
        assert plugin.until_unhealthy(node.uuid(0), "GpuLost")["remedy"] == "reboot"
        assert not plugin.conditions(reason="DriverUnavailable") and reopenings(plugin) == 0


@pytest.mark.parametrize(("gpus", "noticed"), [(1, True), (2, True), (2, False)])
def test_a_hung_driver_does_not_stop_a_rollout(node, gpus, noticed):
    """`noticed`: the old instance knows of the hang before the new one gives up waiting."""
    config = CALM | {"health": CALM["health"] | {"watchdog": "2s"}}
    boot(node, gpus)
    node.start_plugin(*WAIT_WITH_ENVVAR, config=config)
    node.wait_for(allocatable=gpus)
    hang = "function --function nvmlDeviceGetTemperature --hang"
    node.sim("function --function nvmlInitWithFlags --hang")
    if noticed:
        node.sim(hang)
        node.wait_for(allocatable=0)
    new = node.start_plugin(*WAIT_WITH_ENVVAR, config=config)
    if not noticed:
        eventually(lambda: "does not return" in new.get("/readyz")[1], "it leaves the GPUs to the old one", pause=0.1)
        node.sim(hang)
    eventually(lambda: new.get("/readyz")[0] == 200, "the rollout goes on", pause=0.1)


def test_a_stalled_gpu_does_not_excuse_a_new_instance_that_cannot_open_the_driver(node):
    node.serve("pcie-t4", 4, config=CALM)
    node.await_events()
    node.xid("0,1,2,3", 119)
    node.wait_for(allocatable=0)
    node.sim("function --function nvmlInitWithFlags --error unknown")
    new = node.start_plugin(*WAIT_WITH_ENVVAR, config=CALM)
    eventually(lambda: "Next step" in new.get("/readyz")[1], "it stands by and is not ready", pause=0.1)


@pytest.mark.parametrize(("profile", "strategy"), [("thor", "tegra"), ("wsl-nvml", "auto")])
def test_a_lost_gpu_without_an_address_blocks_the_node(node, profile, strategy):
    node.up(profile)
    node.start_kubelet()
    node.sim("gpu --gpu 0 --state lost")
    plugin = node.start_plugin(f"--device-discovery-strategy={strategy}", config=CALM)
    eventually(lambda: plugin.conditions("lost", blocks=True), "it says so", pause=0.1)
    if strategy == "tegra":
        node.wait_for(capacity=1, allocatable=0)


def test_a_lost_gpu_is_retried_after_a_reload_of_the_driver(node):
    boot(node, 2)
    plugin = node.start_plugin(config=CALM)
    node.wait_for(allocatable=2)
    address = node.gpus()[1]["pci"]
    node.sim("gpu --gpu 1 --state lost")
    plugin.until_unhealthy(node.uuid(1), "GpuLost")
    node.ndp("release")
    for step in "driver gone", "driver back", "gpu --gpu 1 --remove":
        node.sim(step)
    put_on_bus(node, address, "nvidia")
    node.ndp("resume")
    eventually(lambda: logged(plugin.log(), why="a GPU may work again"), "it is retried", pause=0.1)
    node.wait_for(capacity=2, allocatable=1)


def test_without_polls_a_hang_that_ends_in_a_loss_advertises_nothing(node):
    boot(node, 2)
    plugin = node.start_plugin(config=quick(polling={"enabled": False}, watchdog="2s") | {"rescanInterval": "5s"})
    node.wait_for(allocatable=2)
    node.sim("function --function nvmlDeviceGetUUID --hang")
    node.wait_for(allocatable=0)
    seen = len(node.lists())
    for gpu in 0, 1:
        node.sim(f"gpu --gpu {gpu} --state lost")
    node.sim("function --function nvmlDeviceGetUUID --ok")
    for gpu in 0, 1:
        plugin.until_unhealthy(node.uuid(gpu), "GpuLost")
    assert all(each["health"] == "Unhealthy" for sent in node.lists()[seen:] for each in sent["devices"])


def test_an_unknown_gpu_that_is_back_on_the_bus_is_retried(node):
    boot(node, 2)
    address = node.gpus()[1]["pci"]
    node.sim("log", "--message", f"NVRM: Xid (PCI:{address.removesuffix('.0')}): 79, GPU has fallen off the bus.")
    node.sim("gpu --gpu 1 --remove")
    plugin = node.start_plugin(config=CALM)
    node.wait_for(allocatable=1)
    put_on_bus(node, address, "nvidia")
    eventually(lambda: reopenings(plugin) >= 2, "it is tried at once, and after a pause", pause=0.1)
