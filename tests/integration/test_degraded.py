"""GPUs that work worse than they should, and faults that only the kernel log has."""

import datetime
import os
import select
import time

import pytest

from support.sim import claims
from support.sim.dra import EVICT_ANY_AGE
from support.sim.node import GPU, eventually, quick
from support.sim.rebuilt import settle
from support.sim.smi import Smi


def config(**health):
    return quick(watchdog="60s", recovery={"holdOff": "1h"}, polling={"interval": "200ms"}, **health)


def found(plugin):
    return {(each.get("index"), each["reason"]) for each in plugin.conditions()}


def until_found(plugin, wanted):
    eventually(lambda: found(plugin) == wanted, f"the conditions are {wanted}", pause=0.1)


def log_xid(node, gpu, xid, text="pid=7, name=python3, an error"):
    node.sim("log", "--message", f"NVRM: Xid (PCI:{node.gpus()[gpu]['pci'].removesuffix('.0')}): {xid}, {text}")


def test_degraded_gpus_have_warnings_come_last_and_can_block(node):
    plugin = node.serve("dgx-b200", config=config(degraded={"memory": "warn"}))
    faults = {"NvLinkDown": "--nvlinks-down 2", "FabricDegraded": "--fabric-health 169",
              "PcieLinkNarrow": "--pcie-lanes 4", "PcieReplays": "--pcie-replays 600000",
              "HardwareSlowdown": "--clock-reasons 136", "MemoryUnrepairable": "--unrepairable 1"}
    eventually(lambda: plugin.status()["links"][0][1] == "NV18", "the links are read")
    for gpu, option in enumerate(faults.values()):
        node.sim(f"set --gpu {gpu} {option}")
    until_found(plugin, set(enumerate(faults)))
    eventually(lambda: plugin.status()["links"][0][1] == "NV16", "the links are read again")
    assert all(each["nextStep"] and not each["blocks"] for each in plugin.conditions())
    assert plugin.status()["summary"] == "8 GPUs, 8 healthy, 8 free. GPUs 0, 1, 2, 3, 4, 5 are degraded."
    assert plugin.metric("ndp_gpu_degraded") == 6
    good = {node.uuid(6), node.uuid(7)}
    for count in (1, 2, 3):
        assert len(good & set(node.allocate(count, pod="p")["devices"])) == min(count, 2)
        node.do("release", pod="p")

    keys = ["nvlink", "fabric", "pcieWidth", "pcieReplays", "slowdown", "memory"]
    blocking = config(degraded=dict.fromkeys(keys, "block"))
    node.write_config(blocking)
    node.wait_for(allocatable=2)
    plugin.stop()
    before = len(node.lists())
    plugin = node.start_plugin(config={"health": blocking["health"] | {"polling": {"interval": "1h"}}})
    eventually(lambda: len(node.lists()) > before and plugin.status()["resources"], "the next instance lists")
    assert plugin.status()["resources"][0]["healthy"] == 2

    node.write_config(config(degraded={"pcieWidth": "ignore"}))
    node.sim("clear")
    node.sim("set --gpu 2 --pcie-lanes 4")
    until_found(plugin, set())


def test_by_default_unrepairable_memory_blocks_but_evicts_no_claim(node):
    dra, plugin = claims.serve(node, *EVICT_ANY_AGE, gpus=2, config=config())
    assert isinstance(dra.prepare("runs", "gpu-0"), list)
    node.sim("set --gpu 0 --unrepairable 1")
    plugin.until_unhealthy(node.uuid(0), "MemoryUnrepairable")
    assert plugin.status()["gpus"][0]["state"] == "needs to be replaced"
    assert eventually(dra.taints, "it has a taint") == {"gpu-0": ["unhealthy=MemoryUnrepairable:NoSchedule"]}


def test_false_alarms_stay_quiet_and_shares_avoid_the_degraded_gpu(node):
    node.up("dgx-h100", "--gpus", "4")
    # Links that the model lacks, a good mask, a power cap, a margin as threshold, and no IMEX.
    node.sim("set --nvlinks-down 6 --fabric-health 426 --clock-reasons 39 --threshold 0 --pcie-lanes 8")
    node.partition(3, "7g.80gb")
    node.sim("set --gpu 3 --nvlinks-down 18")
    node.sim("function --function nvmlDeviceGetNvLinkState --gpu 2 --error unknown")
    node.start_kubelet()
    sharing = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}
    plugin = node.start_plugin("--mig-strategy=mixed", config=config() | sharing)
    node.wait_for(allocatable=6)
    node.sim("log", "--message", "nvidia-nvswitch3: SXid (PCI:0000:04:00.0): 22013, Non-fatal, Link 44")
    log_xid(node, 1, 145, "RLW_RXPIPE Nonfatal XC0 i0 Link 13")
    eventually(lambda: plugin.metric("ndp_xid_events_total", xid="145"), "the log is read", pause=0.1)
    node.sim("set --gpu 0 --clock-reasons 72")
    eventually(plugin.conditions, "a real alarm", pause=0.1)
    assert found(plugin) == {(0, "HardwareSlowdown")}
    assert {each.split("::")[0] for each in node.allocate(4)["devices"]} == {node.uuid(1), node.uuid(2)}


def test_further_warnings_can_block_and_be_ignored(node):
    node.up("dgx-h100", "--gpus", "7")
    faults = {"noFabric": ("NoFabric", "--fabric not-supported"), "thermal": ("ThermalSlowdown", "--clock-reasons 32"),
              "sram": ("SramThresholdExceeded", "--sram-threshold 1"),
              "ecc": ("UncorrectableEcc", "--ecc-uncorrected 1"),
              "leftoverMemory": ("LeftoverMemory", "--memory-used 70000"),
              "vgpuLicense": ("VgpuUnlicensed", "--vgpu-license 0")}
    node.sim("set --nvlinks-down 18")
    for gpu, (_, option) in enumerate(faults.values()):
        node.sim(f"set --gpu {gpu} {option}")
    node.start_kubelet()
    plugin = node.start_plugin(config=config())
    wanted = {(gpu, reason) for gpu, (reason, _) in enumerate(faults.values())}
    until_found(plugin, wanted | {(gpu, "NoNvLinks") for gpu in range(7)})
    assert all(each["nextStep"] and not each["blocks"] for each in plugin.conditions())
    node.write_config(config(degraded=dict.fromkeys(faults, "ignore") | {"noNvlinks": "block"}))
    until_found(plugin, {(gpu, "NoNvLinks") for gpu in range(7)})
    node.wait_for(allocatable=0)
    node.sim("set --nvlinks-down 0")
    node.write_config(config(degraded=dict.fromkeys(faults, "block")))
    until_found(plugin, wanted)
    node.wait_for(allocatable=1)
    node.sim("clear")
    node.sim("set --fabric completed --memory-used 0")
    node.wait_for(allocatable=7)


def test_memory_is_left_over_only_if_nothing_is_meant_to_use_it(node):
    node.up("dgx-a100", "--gpus", "5")
    node.sim("set --gpu 0 --display 1")
    node.start_kubelet()
    mps = {"mps": {"resources": [{"name": GPU, "rename": "mps", "devices": [1], "replicas": 2}]}}
    plugin = node.start_plugin(f"--mps-root={node.dir}/mps", "--enable-resource-naming",
                               config=config() | {"sharing": mps, "devices": {"exclude": [2]}})
    node.wait_for(allocatable=3)
    pods = {node.allocate(1, pod=pod)["devices"][0]: pod for pod in "abc"}
    node.do("release", pod=pods[node.uuid(0)])
    node.sim("set --memory-used 30000")

    def left_over():
        return {gpu for gpu, reason in found(plugin) if reason == "LeftoverMemory"}

    def stays(wanted):
        eventually(lambda: left_over() == wanted, f"memory is left over on {wanted}", pause=0.1)
        node.until_called("nvmlDeviceGetTemperature", 20)
        assert left_over() == wanted

    stays(set())
    node.do("release", pod=pods[node.uuid(4)])
    stays({4})
    assert "29 GiB" in plugin.conditions(reason="LeftoverMemory")[0]["message"]
    node.allocate(2, pod="next")
    stays({4})
    node.sim("set --gpu 4 --memory-used 0")
    stays(set())
    node.do("release", pod="next")
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text("{ damaged")
    eventually(lambda: plugin.conditions(reason="CheckpointUnreadable"), "the holders are unknown")
    node.sim("set --gpu 4 --memory-used 30000")
    stays(set())


def test_xids_that_repeat_and_one_that_asks_for_a_reset(node):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("set --recovery-action -1")
    node.start_kubelet()
    plugin = node.start_plugin(config=config(xids={"threshold": {"count": 2, "within": "1h", "only": [43]}}))
    node.await_events()

    def repeated():
        node.xid(1, 13)
        node.xid(0, 43)
        return plugin.reasons(node.uuid(0))

    assert "2 times within 1h" in eventually(repeated, "the threshold is reached", pause=0.1)[0]["message"]
    # The event does not tell what the record does.
    node.xid("1,2", 94)
    eventually(lambda: plugin.metric("ndp_xid_events_total", xid="94") == 2, "the events have come")
    log_xid(node, 1, 94, "pid=7, name= D-RST: Yes, Contained: SM (0x1). RST: No, D-RST: No")
    log_xid(node, 2, 94, "pid=7, Contained: SM (0x1). RST: No, D-RST: No")
    log_xid(node, 2, 94, "pid=7, Contained: DED CBC (0x1, 0x0). RST: No, D-RST: Yes")
    assert "ndp reset" in plugin.until_unhealthy(node.uuid(2), "Xid94", "asks for a reset")["nextStep"]
    settle(node, plugin, {(0, "Xid43"), (2, "Xid94")}, 3)
    assert plugin.metric("ndp_xid_events_total", xid="94") == 2


def test_calls_of_a_poll_and_drivers_that_lack_the_newer_ones(node):
    node.up("pcie-t4", "--gpus", "1")
    plugin = node.start_plugin(config={"health": {"polling": {"interval": "20ms"}}})
    node.until_called("nvmlDeviceGetTemperature", 40)
    plugin.stop()
    calls = node.calls()
    polls = calls["nvmlDeviceGetTemperature"]
    assert 0 < calls["nvmlDeviceGetSramEccErrorStatus"] <= polls / 10 + 1
    assert "nvmlDeviceGetDisplayActive" not in calls and "nvmlDeviceGetGridLicensableFeatures_v4" not in calls
    others = ("nvmlDeviceGetNvLinkState", "nvmlErrorString")
    assert sum(count // polls for name, count in calls.items() if name not in others) <= 22, calls

    node.sim("set --vgpu-license 0 --sram-threshold 1 --memory-used 5000")
    for name in ("SramEccErrorStatus", "DisplayActive", "VirtualizationMode", "GridLicensableFeatures_v4"):
        node.sim(f"function --function nvmlDeviceGet{name} --missing")
    node.start_kubelet()
    settle(node, node.start_plugin(config=config()), {(0, "LeftoverMemory")}, 1)


def test_an_xid_counts_once_from_the_log_and_from_events(node):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("set --recovery-action -1")
    node.start_kubelet()
    plugin = node.start_plugin(config=config())
    node.await_events()
    node.xid(0, 48)
    plugin.until_unhealthy(node.uuid(0), "Xid48")
    log_xid(node, 0, 48)
    log_xid(node, 1, 119)
    plugin.until_unhealthy(node.uuid(1), "Xid119")
    node.xid(1, 119)
    node.xid(2, 13)
    eventually(lambda: plugin.metric("ndp_xid_events_total", xid="13"), "the events have come")
    assert plugin.metric("ndp_xid_events_total") == 3
    assert [each["count"] for each in plugin.conditions()] == [1, 1]

    node.ndp("health", "clear", "1")
    plugin.stop()
    log_xid(node, 2, 120)
    plugin = node.start_plugin(config=config())
    until_found(plugin, {(0, "Xid48"), (2, "Xid120")})
    assert plugin.metric("ndp_xid_events_total") == 1


def test_an_earlier_record_dates_its_fault_until_the_gpu_breaks_again(node):
    def since(gpu):
        text = plugin.until_unhealthy(f"{node.uuid(gpu)}::0", "Xid95")["since"]
        return datetime.datetime.fromisoformat(text)

    shared = config() | {"sharing": {"timeSlicing": {"resources": [{"name": "nvidia.com/gpu", "replicas": 2}]}}}
    node.up("dgx-h100", "--gpus", "3")
    node.sim("set --recovery-action -1")
    for gpu in range(3):
        log_xid(node, gpu, 95)
    node.start_kubelet()
    installed = datetime.datetime.now(datetime.UTC)
    plugin = node.start_plugin(config=shared)
    first = [since(gpu) for gpu in range(3)]
    assert max(first) < installed
    plugin.stop()
    log_xid(node, 2, 62)
    restarted = datetime.datetime.now(datetime.UTC)
    plugin = node.start_plugin(config=shared)
    eventually(lambda: installed < since(2) < restarted, "the later record counts")
    log_xid(node, 0, 95)
    log_xid(node, 1, 94, "pid=7, Contained: DED CBC (0x1, 0x0). RST: No, D-RST: Yes")
    plugin.until_unhealthy(f"{node.uuid(1)}::0", "Xid94")
    assert since(0) > restarted and since(1) == first[1]


@pytest.mark.long
def test_harmless_xids_during_a_release_hide_no_fault(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --recovery-action -1")
    log, address = node.root / "dev/kmsg", node.gpus()[0]["pci"].removesuffix(".0")
    log.unlink()
    os.mkfifo(log)  # like the device, it wakes the plugin for each record
    with log.open("r+b", buffering=0) as kernel:
        node.start_kubelet()
        plugin = node.start_plugin(config=config())
        node.wait_for(allocatable=2)
        node.ndp("release")
        for number, xid in enumerate([13] * 150 + [95], 1):
            time_us = time.monotonic_ns() // 1000
            kernel.write(f"4,{number},{time_us},-;NVRM: Xid (PCI:{address}): {xid}, pid=7, name=a, b\n".encode())
            eventually(lambda: not select.select([kernel], [], [], 0)[0] and plugin.status(), "the record is read")
        node.ndp("resume")
        until_found(plugin, {(0, "Xid95")})


def test_earlier_faults_count_unless_a_reset_came_after_them(node):
    node.up("dgx-h100", "--gpus", "4")
    node.sim("set --recovery-action -1")
    log_xid(node, 0, 48)
    node.sim("log", "--message", "NVRM: loading NVIDIA UNIX Open Kernel Module for x86_64  570.195.03")
    log_xid(node, 1, 79)  # but it answers
    log_xid(node, 2, 48)
    node.sim("set --gpu 2 --recovery-action 0")
    log_xid(node, 3, 95)
    node.sim("log", "--message", "nvidia-nvswitch0: SXid (PCI:0000:05:00.0): 20034, Fatal, Link 30")
    node.start_kubelet()
    plugin = node.start_plugin(config=config())
    node.wait_for(capacity=4, allocatable=3)
    assert found(plugin) == {(3, "Xid95"), (None, "NvSwitchError")}
    node.write_config(config(degraded={"nvswitch": "block"}))
    node.wait_for(allocatable=0)

    node.ndp("release")
    log_xid(node, 0, 62)
    node.ndp("health", "clear", "all")
    log_xid(node, 1, 62)
    plugin.stop()
    plugin = node.start_plugin(config=config())
    eventually(lambda: plugin.status()["gpus"], "it has started")
    node.ndp("resume")
    until_found(plugin, {(1, "Xid62")})


def test_a_missing_log_and_a_file_of_a_later_release_are_shown(node):
    node.up("dgx-h100", "--gpus", "1")
    (node.root / "dev/kmsg").unlink()
    node.start_kubelet()
    stored = node.kubelet_dir / ".ndp-degraded"
    stored.write_text('{"version": 2}')
    plugin = node.start_plugin(config=config())
    node.wait_for(allocatable=1)
    assert "the kernel log is not read" in node.ndp("status")
    assert plugin.metric("ndp_kernel_log_up") == 0 and not plugin.conditions()
    (node.root / "dev/kmsg").touch()
    eventually(lambda: plugin.metric("ndp_kernel_log_up"), "it is read")
    node.write_config(config(kernelLog=False))
    eventually(lambda: not plugin.metric("ndp_kernel_log_up"), "it is closed")
    node.sim("set --unrepairable 1")
    until_found(plugin, {(0, "MemoryUnrepairable"), (None, "StateNotSaved")})
    assert stored.read_text() == '{"version": 2}'


@pytest.mark.long
def test_a_reset_by_ndp_ends_what_the_log_has(node):
    node.up("dgx-h100", "--gpus", "1")
    node.sim("set --recovery-action -1")
    log_xid(node, 0, 48)
    Smi(node)
    node.start_kubelet()
    plugin = node.start_plugin(config={"health": {"polling": {"interval": "1h"}}})
    node.wait_for(capacity=1, allocatable=0)
    log_xid(node, 0, 62)  # no poll reads it before the reset
    node.ndp("reset", "0")
    node.wait_for(allocatable=1)
    plugin.stop()
    log_xid(node, 0, 95)
    until_found(node.start_plugin(), {(0, "Xid95"), (0, "RepeatedFaults")})


def test_gpus_whose_nvlinks_went_down_are_still_linked_for_a_reset(node):
    plugin = node.serve("dgx1-v100", config=config())
    Smi(node)
    eventually(lambda: plugin.status()["links"], "the links are read")
    node.sim("set --gpu 0 --nvlinks-down 6")
    eventually(lambda: "NV" not in str(plugin.status()["links"][0]), "they are read again", pause=0.1)
    assert "NVLinks" in node.ndp("reset", "0", "--dry-run", ok=False)


def test_a_reset_offers_a_degraded_gpu_only_when_its_links_are_back(node):
    node.up("dgx-h100", "--gpus", "2")
    Smi(node)
    node.kubelet_dir.mkdir(exist_ok=True)  # without a kubelet, a reset waits for no admission
    plugin = node.start_plugin(config=config(degraded={"nvlink": "block"}))
    node.sim("set --gpu 1 --nvlinks-down 2")
    plugin.until_unhealthy(node.uuid(1), "NvLinkDown")
    node.write_config({"health": {"polling": {"interval": "1h"}, "degraded": {"nvlink": "block"}}})
    assert "not advertised yet: only 16 of 18 NVLinks" in node.ndp("reset", "1")
    node.write_config({"health": {"polling": {"interval": "1h"}}})
    plugin.until_healthy(node.uuid(1))
    assert "advertised; still wrong: only 16 of 18 NVLinks" in node.ndp("reset", "1")
    node.sim("set --gpu 1 --nvlinks-down 0")
    node.write_config(config(degraded={"nvlink": "block"}))
    until_found(plugin, set())
