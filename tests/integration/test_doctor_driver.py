"""What `ndp doctor` and `ndp status` say about a driver that is incomplete, slow or displaced, and about a lost GPU."""

import os
import signal
import subprocess

import pytest

from support.sim.node import BIN, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pci import put_on_bus
from support.sim.pods import APIS, Instance

PLAIN = KINDS["kubeadm without the toolkit"]
AS_IN_CHART = ("--device-list-strategy=auto", "--wait-for-driver")
POWER_CYCLE = "power-cycle the node, or stop and start the virtual machine"


def flat(text):
    return " ".join(text.split())


def doctor(node, **env):
    """Its exit status and its output."""
    done = subprocess.run([BIN / "ndp", "doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
                           f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
                          env=os.environ | env, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, flat(done.stdout)


def ready(node, api=APIS[0], devices=4):
    plugin = Instance(node, api, *AS_IN_CHART).serve(devices).plugin
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")
    return plugin


@pytest.mark.parametrize("api", APIS)
def test_a_missing_nvidia_smi_is_only_a_warning_of_doctor(node, api):
    PLAIN.up(node)
    away = (node.root / "usr/bin/nvidia-smi").rename(node.dir / "away")
    plugin = ready(node, api)
    status, said = doctor(node)
    assert status == 0 and "warning nvidia-smi: not found in the driver root /," in said and "nvidia-utils" in said
    assert plugin.conditions() == []
    away.rename(node.root / "usr/bin/nvidia-smi")
    assert "nvidia-smi:" not in doctor(node)[1]


@pytest.mark.parametrize("profile", ["jetson", "wsl", "pcie-t4"])
def test_nvidia_smi_is_not_missed_on_other_platforms_or_without_a_working_driver(node, profile):
    node.up(profile)
    if profile == "pcie-t4":
        node.sim("driver gone")
    for file in list(node.root.rglob("nvidia-smi")):
        file.unlink()
    said = doctor(node)[1]
    assert "driver module" in said and "nvidia-utils" not in said


def test_on_wsl_an_nvml_that_cannot_start_fails_only_if_it_has_worked(node):
    node.up("wsl-nvml")
    node.start_kubelet()
    plugin = node.start_plugin()
    node.wait_for(allocatable=1)
    node.sim("function --function nvmlInitWithFlags --error 9")
    plugin.signal(signal.SIGHUP)
    (lost,) = eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "it cannot open the driver again")
    assert f"failure driver library: {lost['message']}" in doctor(node)[1]
    plugin.stop()
    said = doctor(node)[1]
    assert "ok driver library: none" in said and "the driver knows" not in said


def test_on_wsl_a_gpu_that_awaits_its_probe_is_no_failure_of_the_library(node):
    node.up("wsl-nvml")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(allocatable=1)
    node.await_events()
    node.xid(0, 48)
    eventually(lambda: plugin.conditions(reason="Xid48"), "the GPU has a fault")
    node.ndp("release")
    node.ndp("health", "clear", "all")
    eventually(lambda: plugin.conditions("has not been probed", reason="DriverUnavailable"), "it awaits a probe")
    node.sim("function --function nvmlInitWithFlags --error 9")
    assert "ok driver library: none" in doctor(node)[1]


def test_nvidia_smi_is_not_missed_in_a_root_that_does_not_have_the_driver(node):
    node.up("pcie-t4")
    (node.root / "usr/bin/nvidia-smi").unlink()
    libraries = next(node.root.glob("usr/lib/*-linux-gnu")).rename(node.root / "injected")
    said = doctor(node, LD_LIBRARY_PATH=str(libraries))[1]
    assert "ok GPUs: the driver knows 4" in said and "nvidia-utils" not in said


@pytest.mark.parametrize("content", [b"", b"not a library\n" * 10, b"\x7fELF\2\1"], ids=["empty", "text", "cut off"])
def test_a_broken_libcuda_fails_doctor_and_blocks_nothing(node, content):
    PLAIN.up(node)
    (library,) = node.root.glob("usr/lib/*/libcuda.so.*.*")
    library.write_bytes(content)
    failure = f"failure CUDA's library: /{library.relative_to(node.root)} is empty or not a valid library"
    assert failure in doctor(node)[1], "also without a plugin"
    plugin = ready(node)
    status, said = doctor(node)
    assert status == 1 and failure in said and said.count("CUDA's library") == 1
    assert plugin.conditions(blocks=True) == []


@pytest.mark.long
def test_a_timeout_is_a_warning_if_the_plugin_has_a_working_driver(node):
    PLAIN.up(node)
    plugin = ready(node)
    node.sim("function --function nvmlInitWithFlags --hang")
    status, said = doctor(node)
    assert "warning driver library: the driver does not answer" in said and "reboot" not in said
    assert status == 0 and "Skipped checks: GPUs, fabric, device nodes" in said
    assert plugin.conditions() == []


@pytest.mark.long
def test_a_timeout_fails_if_the_plugin_has_no_working_driver(node):
    PLAIN.up(node)
    node.sim("function --function nvmlInitWithFlags --hang")
    plugin = Instance(node, APIS[0], *AS_IN_CHART, config=quick(watchdog="1s")).plugin
    eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "the plugin has noticed")
    status, said = doctor(node)
    assert status == 1 and "failure driver library: the driver does not answer" in said and "reboot" in said


@pytest.mark.parametrize("has_files", [True, False], ids=["installed", "not installed"])
def test_nouveau_is_named_with_the_way_to_disable_it(node, has_files):
    node.up("desktop")
    node.sim("driver gone", *[] if has_files else ["--files"])
    put_on_bus(node, node.gpus()[0]["pci"], "nouveau")
    plugin = Instance(node, APIS[0], *AS_IN_CHART).plugin
    eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "it lacks the driver")
    for said in flat(node.ndp("status")), doctor(node)[1]:
        assert "a GPU is bound to nouveau" in said and "blacklist nouveau" in said and "install NVIDIA's driver" in said


def test_a_card_of_nouveau_beside_a_working_driver_is_not_missed(node):
    PLAIN.up(node)
    put_on_bus(node, "0000:e1:00.0", "nouveau")
    plugin = ready(node)
    status, said = doctor(node)
    assert status == 0 and "nouveau" not in said and plugin.conditions() == []


def test_a_gpu_that_a_reboot_does_not_bring_back_needs_a_power_cycle(node):
    plugin = node.serve("pcie-t4", 4)
    node.until_heard(2)
    lost = plugin.until_unhealthy(node.uuid(2), "Xid79")
    plugin.kill()
    node.sim("gpu --gpu 2 --remove")
    node.sim("boot")
    plugin = node.start_plugin()
    (missing,) = eventually(lambda: plugin.conditions(reason="GpuMissing"), "it is missed")
    for condition in lost, missing:
        assert condition["remedy"] == "reboot"
        assert POWER_CYCLE in condition["nextStep"].partition("drain and reboot the node")[2]


def test_an_only_gpu_that_is_lost_from_the_start_may_need_a_power_cycle(node):
    node.up("desktop")
    node.sim("gpu --gpu 0 --state lost")
    plugin = Instance(node, APIS[0], *AS_IN_CHART).plugin
    found = eventually(lambda: plugin.conditions(blocks=True), "it is noticed")
    assert any(POWER_CYCLE in each["nextStep"] for each in found), found
