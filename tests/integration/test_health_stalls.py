"""Calls that time out block the driver for all GPUs. So a stalled GPU is left alone, and good ones stay Healthy.

tests/driver has these scenes with NVIDIA's library.
"""

import json
import signal

import pytest

from support.api.agent import agent
from support.sim.mps import Mps
from support.sim.node import GPU, eventually, quick
from support.sim.smi import Smi

__all__ = ["agent"]

pytestmark = pytest.mark.long
POLL = "nvmlDeviceGetTemperature"


def serve(node, gpus=3, *args, config=None):
    node.up("dgx-h100", "--gpus", str(gpus))
    node.sim("set --timeout-ms 1500")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")  # the driver closes at once
    node.start_kubelet()
    plugin = node.start_plugin(*args, config=config or quick())
    node.wait_for(capacity=gpus, allocatable=gpus)
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    node.until_called(POLL, 2 * gpus)
    return plugin


def timeouts(node):
    return json.loads(node.sim("calls", "--json"))["timeouts"]


def sessions(node):
    return node.calls()["nvmlInitWithFlags"]


def ever_unhealthy(node):
    return {each["id"] for sent in node.lists() for each in sent["devices"] if each["health"] != "Healthy"}


def stall_with_xid(node, plugin, gpu):
    node.sim(f"gpu --gpu {gpu} --state times-out")
    plugin.until_unhealthy(node.uuid(gpu), "GpuHangs")
    address = node.gpus()[gpu]["pci"].removesuffix(".0")
    node.sim("log", "--message", f"NVRM: Xid (PCI:{address}): 119, pid=7, name=a, timeout")
    plugin.until_unhealthy(node.uuid(gpu), "Xid119")


def test_a_gpu_that_times_out_is_out_alone_and_returns_by_itself(node):
    plugin = serve(node)
    node.sim("gpu --gpu 1 --state times-out")
    assert "ndp reset" in plugin.until_unhealthy(node.uuid(1), "GpuHangs", "timed out")["nextStep"]
    eventually(lambda: timeouts(node) >= 3, "it is probed again", pause=0.1)
    node.sim("gpu --gpu 1 --state ok")
    node.wait_for(allocatable=3)
    assert ever_unhealthy(node) == {node.uuid(1)} and sessions(node) == 1


def test_after_xid_119_neither_a_new_session_nor_a_new_pod_asks_it(node):
    config = quick(recovery={"holdOff": "5s"})
    plugin = serve(node, config=config)
    labels = plugin.status()["labels"]
    stall_with_xid(node, plugin, 1)
    node.until_called(POLL, 6)
    before = timeouts(node)
    plugin.signal(signal.SIGHUP)
    eventually(lambda: sessions(node) == 2, "there is a new session", pause=0.1)
    node.until_called(POLL, 20)
    plugin.stop()
    plugin = node.start_plugin(config=config)
    node.until_called(POLL, 140)  # longer than a pause
    assert (timeouts(node), sessions(node)) == (before, 3)
    assert [each["reason"] for each in plugin.conditions()] == ["Xid119"]
    assert plugin.status()["labels"] | {"nvidia.com/gfd.timestamp": 0} == labels | {"nvidia.com/gfd.timestamp": 0}

    node.sim("clear")
    node.ndp("health", "clear", "1")
    node.wait_for(allocatable=3)
    eventually(lambda: plugin.status()["links"][0][1] == "NV18", "its links are known again")
    assert ever_unhealthy(node) == {node.uuid(1)}


def test_doctor_does_not_ask_a_stalled_gpu(node):
    plugin = serve(node)
    stall_with_xid(node, plugin, 1)
    eventually(lambda: "Xid119" in (node.kubelet_dir / ".ndp-health").read_text(), "the fault is stored")
    node.until_called(POLL, 6)
    before = timeouts(node)
    said = " ".join(node.ndp("doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
                             ok=False).split())
    assert "a GPU is stalled" in said and "needs a reset" in said and timeouts(node) == before


@pytest.mark.parametrize("timeout_ms", [3000, 12000], ids=["in the first scan", "after it"])
def test_a_gpu_that_has_stalled_while_ndp_was_away_is_known_by_its_place(node, timeout_ms):
    serve(node).stop()
    node.sim(f"set --timeout-ms {timeout_ms}")
    node.sim("gpu --gpu 1 --state times-out")
    plugin = node.start_plugin(config=quick(recovery={"holdOff": "1h"}))
    plugin.until_unhealthy(node.uuid(1), "GpuHangs")
    node.wait_for(capacity=3, allocatable=2)
    before = timeouts(node)
    node.until_called(POLL, 20)
    assert timeouts(node) == before


def test_a_gpu_that_has_never_answered_takes_no_other_with_it(node):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("set --timeout-ms 3000")  # longer than a scan waits
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    node.sim("gpu --gpu 1 --state times-out")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(allocatable=2)
    seen = len(node.lists())
    eventually(lambda: sessions(node) == 2 and timeouts(node) == 2, "it is tried again", pause=0.1)
    node.until_called(POLL, 10)
    assert all([each["health"] for each in sent["devices"]] == ["Healthy"] * 2 for sent in node.lists()[seen - 1:])
    assert "cannot read that GPU" in node.ndp("reset", "1", ok=False)

    node.sim("log", "--message", f"NVRM: Xid (PCI:{node.gpus()[1]['pci'][:-2]}): 119, pid=7, name=a, timeout")
    eventually(lambda: plugin.conditions("Xid119", reason="GpuUnreadable"), "the XID is named", pause=0.1)
    node.until_called(POLL, 10)
    before = sessions(node)
    node.until_called(POLL, 300)  # longer than a pause
    assert sessions(node) == before
    node.sim("clear")
    node.ndp("health", "clear", "all")
    node.wait_for(allocatable=3)


def test_the_mps_daemon_leaves_a_stalled_gpu_alone_too(node):
    node.up("dgx-h100", "--gpus", "2")
    daemon = Mps(node)
    try:
        plugin = daemon.start_plugin(quick() | {"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 4}]}}})
        daemon.start()
        node.wait_for(allocatable=8)
        node.until_called("nvmlInitWithFlags", 2)
        node.await_events()
        node.xid(1, 119)
        plugin.until_unhealthy(f"{node.uuid(1)}::0", "Xid119")
        eventually(lambda: "Xid119" in (node.kubelet_dir / ".ndp-health").read_text(), "the fault is stored")
        node.until_called(POLL, 20)
        before = sessions(node)
        node.until_called(POLL, 30)  # several intervals between scans
        assert sessions(node) == before
        node.sim("clear")
        node.ndp("health", "clear", "1")
        node.until_called("nvmlInitWithFlags", 2)
    finally:
        daemon.close()


@pytest.mark.parametrize("gpu", ["--gpu 0", ""], ids=["one GPU", "all GPUs"])
def test_a_value_that_always_fails_slowly_is_no_stall(node, gpu):
    node.up("dgx-h100", "--gpus", "2")
    for how in "--error unknown", "--latency 1s":
        node.sim(f"function --function nvmlDeviceGetPowerUsage {gpu} {how}")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(allocatable=2)
    node.until_called("nvmlDeviceGetPowerUsage", 30 if gpu else 6)
    assert not ever_unhealthy(node) and not plugin.conditions(blocks=True)


def test_a_value_that_always_fails_and_waits_for_another_gpu_is_no_stall(node):
    plugin = serve(node)
    rows = "function --function nvmlDeviceGetRemappedRows --gpu 2"
    node.sim(f"{rows} --error unknown")
    node.until_called(POLL, 9)
    node.sim(f"{rows} --latency 1500ms")
    node.sim("gpu --gpu 1 --state times-out")
    plugin.until_unhealthy(node.uuid(1), "GpuHangs")
    eventually(lambda: timeouts(node) >= 3, "it is probed again", pause=0.1)
    assert ever_unhealthy(node) == {node.uuid(1)}


def test_a_poll_that_is_slower_than_the_watchdog_is_no_hang_while_its_calls_return(node):
    plugin = serve(node, 2, config=quick(watchdog="3s"))
    node.sim("function --function all --gpu 1 --latency 300ms")
    node.until_called("nvmlDeviceGetPcieReplayCounter", 100)
    assert not ever_unhealthy(node) and not plugin.conditions(blocks=True)


def test_if_all_gpus_time_out_none_is_blamed_or_reset_and_the_agent_hears_of_it(agent, node):
    plugin = serve(node, 2, f"--agent-dir={agent.link.parent}",
                   config=quick(polling={"interval": "2s"}, recovery={"autoReset": True}) | {"rescanInterval": "1h"})
    smi = Smi(node)
    plugin.signal(signal.SIGSTOP)
    for gpu in 0, 1:
        node.sim(f"gpu --gpu {gpu} --state times-out")
    plugin.signal(signal.SIGCONT)
    node.wait_for(allocatable=0)
    assert [each["reason"] for each in plugin.conditions(blocks=True)] == ["DriverUnavailable"]
    eventually(lambda: '"failed"' in (agent.link.parent / "plugin.json").read_text(), "the driver counts as failed")
    node.sim("log", "--message", f"NVRM: Xid (PCI:{node.gpus()[0]['pci'][:-2]}): 119, pid=7, name=a, timeout")
    plugin.until_unhealthy(node.uuid(0), "Xid119")
    before = timeouts(node)
    eventually(lambda: timeouts(node) >= before + 2, "the other GPU is probed", pause=0.1)
    assert not smi.calls()
    node.sim("clear")
    node.wait_for(allocatable=2)
    assert len(smi.resets()) == 1, "the XID counts as soon as another GPU answers"


def offered_since(node, first_list):
    return {each["id"] for sent in node.lists()[first_list:] for each in sent["devices"] if each["health"] == "Healthy"}


def test_a_gpu_that_still_hangs_stays_out_when_the_others_return(node):
    plugin = serve(node, 2, config=quick(watchdog="2s", grace="2s", polling={"interval": "500ms"}))
    plugin.signal(signal.SIGSTOP)
    for gpu in 0, 1:
        node.sim(f"function --function {POLL} --gpu {gpu} --hang")
    plugin.signal(signal.SIGCONT)
    node.wait_for(allocatable=0)
    seen = len(node.lists())
    node.sim(f"function --function {POLL} --gpu 1 --ok")
    plugin.until_unhealthy(node.uuid(0), "GpuHangs")
    node.wait_for(allocatable=1)
    assert offered_since(node, seen) == {node.uuid(1)}
    node.sim("clear")
    node.wait_for(allocatable=2)


def test_a_restart_does_not_offer_gpus_that_time_out(node):
    serve(node, 2).stop()
    node.wait_for(endpoints=0)
    seen = len(node.lists())
    for gpu in 0, 1:
        node.sim(f"gpu --gpu {gpu} --state times-out")
    node.start_plugin(config=quick(grace="1h"))
    eventually(lambda: len(node.lists()) > seen and timeouts(node) >= 3, "they are probed again", pause=0.1)
    assert not offered_since(node, seen)
    node.sim("clear")
    node.wait_for(allocatable=2)


def test_after_xid_119_auto_reset_tries_once(node):
    plugin = serve(node, config=quick(recovery={"autoReset": True}))
    smi = Smi(node)
    smi.script.write_text(smi.script.read_text().replace(
        f'{smi.program} "$@"', f'if [ "$3" = --gpu-reset ]; then echo In use; false; else {smi.program} "$@"; fi'))
    node.xid(1, 119)
    eventually(lambda: plugin.conditions("may stall", reason="AutoResetSkipped"), "it gives up", pause=0.1)
    assert [worked for _, worked in smi.resets()] == [False]
    node.wait_for(allocatable=2)


@pytest.mark.parametrize("function", ["UUID", "Temperature"])
def test_a_gpu_comes_back_although_nvml_keeps_its_first_error(node, function):
    node.up("dgx-h100", "--gpus", "2")
    node.sim(f"function --function nvmlDeviceGet{function} --gpu 1 --error unknown")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    eventually(lambda: plugin.conditions(blocks=True), "the GPU is out")
    node.sim("clear")
    node.wait_for(allocatable=2)
    assert sessions(node) > 1


def test_a_start_of_the_driver_that_ends_after_the_watchdog_counts(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --persistence 0 --init-ms 2000")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick(watchdog="2s"))
    node.wait_for(allocatable=2)
    assert sessions(node) == 1 and "not return" in plugin.log()


@pytest.mark.parametrize("scans", [True, False])
def test_a_lost_gpu_keeps_its_links_when_the_others_are_read_again(node, scans):
    plugin = serve(node, config=quick() | ({} if scans else {"rescanInterval": "1h"}))
    node.sim("gpu --gpu 2 --state lost")
    node.wait_for(allocatable=2)
    if scans:
        node.until_called("nvmlDeviceGetCount_v2", 2)
    node.sim("set --gpu 0 --nvlinks-down 6")
    eventually(lambda: plugin.status()["links"][0][1] == "NV12", "the links are read again", pause=0.1)
    assert plugin.status()["links"][1][2] == "NV18"


def test_a_lost_gpu_keeps_its_devices_and_labels(node):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "3g.40gb*2")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", config=quick(grace="1h"))
    node.wait_for("nvidia.com/mig-3g.40gb", allocatable=2)
    labels = plugin.status()["labels"]
    node.sim("gpu --gpu 0 --state lost")
    node.wait_for("nvidia.com/mig-3g.40gb", capacity=2, allocatable=0)
    node.until_called("nvmlDeviceGetCount_v2", 3)
    assert plugin.status()["labels"] == labels and list(node.resources()) == ["nvidia.com/mig-3g.40gb"]
