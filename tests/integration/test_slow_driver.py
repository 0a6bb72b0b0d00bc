"""A driver that is slow, or returns late, delays as little as possible and causes no wrong statement."""

import dataclasses
import signal

import pytest

from support.sim import driver_layouts
from support.sim.dra import Dra
from support.sim.node import GPU, WAIT_WITH_ENVVAR, eventually
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance
from support.sim.smi import Smi

pytestmark = pytest.mark.long
# Then only the separation of GPUs helps, and no timeout.
PATIENT = {"watchdog": "1h"}


def set_link_queries(node, how):
    for name in "State", "RemoteDeviceType", "RemotePciInfo_v2":
        node.sim(f"function --function nvmlDeviceGetNvLink{name} {how}")


def read_slow_links(node, api):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    set_link_queries(node, "--latency 800ms")
    plugin = Dra(node).serve() if api == "dra" else node.start_plugin()
    node.until_called("nvmlDeviceGetNvLinkState")
    return plugin


def is_well(plugin):
    return not plugin.conditions() and plugin.status()["resources"][0]["healthy"] == 2


@pytest.mark.parametrize("api", APIS)
def test_a_release_ends_the_queries_of_slow_links(node, api):
    plugin = read_slow_links(node, api)
    assert "released the driver" in node.ndp("release")
    assert node.calls()["nvmlDeviceGetNvLinkState"] < 18, "all links of a GPU were read"
    set_link_queries(node, "--ok")
    node.ndp("resume")
    eventually(lambda: plugin.status()["links"][0][1] == "NV18", "the next session has read the links")
    eventually(lambda: is_well(plugin), "both GPUs are allocatable")


@pytest.mark.parametrize("api", APIS)
def test_a_reset_finishes_beside_slow_links(node, api):
    plugin = read_slow_links(node, api)
    smi = Smi(node)
    node.ndp("reset", "0", "--no-wait")
    eventually(lambda: smi.resets() and is_well(plugin), "the reset has ended", 150)
    assert [worked for _, worked in smi.resets()] == [True]


def test_sessions_that_end_in_the_middle_of_slow_queries_cost_no_device(node):
    mig = "nvidia.com/mig-3g.40gb"
    node.up("dgx-h100", "--gpus", "4")
    for gpu in 2, 3:
        node.partition(gpu, "3g.40gb,3g.40gb")
    node.start_kubelet()
    plugin = node.start_plugin(config={"flags": {"migStrategy": "mixed"}, "rescanInterval": "2s",
                                       "health": {"polling": {"interval": "1s"}}})
    node.wait_for(allocatable=2)
    node.wait_for(mig, allocatable=4)
    node.await_events()
    before = {name: len(node.lists(name)) for name in (GPU, mig)}
    node.sim("function --function all --latency 30ms")

    def renew():
        sessions = plugin.log().count("driver session opened")
        plugin.signal(signal.SIGHUP)
        eventually(lambda: plugin.log().count("driver session opened") > sessions, "the session is renewed")

    for name in "UUID", "MigDeviceHandleByIndex", "Temperature", "SupportedEventTypes":
        function = f"nvmlDeviceGet{name}"
        calls = node.calls()[function]
        renew()
        eventually(lambda each=function, old=calls: node.calls()[each] > old, f"{function} is called", pause=0.1)
    renew()
    node.sim("function --function all --ok")
    node.until_called("nvmlDeviceGetTemperature", 8)
    for name, count in (GPU, 2), (mig, 4):
        assert {each["healthy"] for each in node.lists(name)[before[name] - 1:]} == {count}
    assert not plugin.conditions(blocks=True)
    node.until_heard(0)


def test_a_second_hanging_gpu_does_not_stop_the_polls_of_the_others(node):
    node.up("dgx-h100", "--gpus", "4")
    node.start_kubelet()
    plugin = node.start_plugin(config={"rescanInterval": "10m", "health": PATIENT | {"polling": {"interval": "2s"}}})
    node.wait_for(allocatable=4)
    first, second, third, _ = sorted(range(4), key=node.uuid)  # the order of the polls
    for gpu in first, second:
        node.sim(f"function --function nvmlDeviceGetTemperature --gpu {gpu} --hang")
        node.until_called("nvmlDeviceGetTemperature", 6)
    node.sim(f"set --gpu {third} --remap-failure 1")
    plugin.until_unhealthy(node.uuid(third), "RowRemapFailed")


def test_scans_continue_beside_a_gpu_that_hangs_in_one(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(1, "3g.40gb")
    node.start_kubelet()
    node.sim("function --function nvmlDeviceGetSupportedEventTypes --error 3")  # so that only scans see changes
    node.start_plugin(config={"flags": {"migStrategy": "mixed"}, "rescanInterval": "1s", "health": PATIENT})
    node.wait_for(allocatable=1)
    node.sim("function --function nvmlDeviceGetMigMode --gpu 0 --hang")
    node.until_called("nvmlDeviceGetHandleByIndex_v2", 6)
    assert node.resources()["nvidia.com/mig-3g.40gb"]["allocatable"] == 1


def test_the_status_neither_denies_a_broken_gpu_nor_invents_mig_devices(node):
    old = node.serve("pcie-t4", 4)
    node.await_events()
    node.xid(0, 95)
    node.wait_for(allocatable=3)
    old.stop()
    node.sim("function --function nvmlInitWithFlags --error 18")
    new = node.start_plugin(*WAIT_WITH_ENVVAR)
    eventually(lambda: new.conditions(reason="Xid95") and new.conditions(reason="DriverUnavailable"), "NVML fails")
    assert new.status()["summary"].startswith("The GPUs are not known yet.")
    node.sim("function --function nvmlInitWithFlags --ok")
    node.wait_for(allocatable=3)
    eventually(lambda: len(new.status()["gpus"]) == 4, "the GPUs are known")
    assert not [each for each in new.status()["recentChanges"] if "MIG" in each["text"]]


def test_wsl_regains_nvml_that_has_failed_during_a_restart(node):
    as_in_chart = "--device-list-strategy=auto", "--wait-for-driver"
    dataclasses.replace(KINDS["WSL with k3s"], profile="wsl-nvml", layout=driver_layouts.wsl_2).up(node)
    old = Instance(node, "device-plugin", *as_in_chart).serve(1)
    eventually((node.kubelet_dir / ".ndp-gpus").exists, "the GPU is stored")
    old.plugin.stop()
    node.wait_for(allocatable=0)
    node.sim("function --function nvmlInitWithFlags --error 9")
    new = Instance(node, "device-plugin", *as_in_chart)
    eventually(lambda: "GPUs found" in new.plugin.log(), "the first scan is done")
    node.sim("function --function nvmlInitWithFlags --ok")
    eventually(lambda: new.offered() and "driver session opened" in new.plugin.log(), "NVML is used again", 180)
    eventually(lambda: node.xid(0, 79) or new.offered() == 0, "an XID is noticed", pause=0.1)


@pytest.mark.parametrize("how", ["--hang", "--error 999"])
def test_doctor_asks_for_no_kernel_module_on_wsl(node, how):
    node.up("wsl-nvml")
    node.sim(f"function --function nvmlDeviceGetCount_v2 {how}")
    said = node.ndp("doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}", ok=False)
    assert "driver module: not needed on wsl" in " ".join(said.split())
