"""A node gives the right step for ordinary troubles, also beside an unrelated warning."""

import os
import re
import shutil
import subprocess

import pytest
import yaml

from support import ROOT
from support.sim.node import BIN, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pci import put_on_bus
from support.sim.pods import APIS, Instance

NEW = "595.99.01"


@pytest.fixture(params=[{}, {"autoReset": True}], ids=["alone", "beside ConfigWarning"])
def config(request):
    return quick(**request.param) | {"rescanInterval": "500ms"}


def flat(text):
    return " ".join(text.replace("`", "").split())


def doctor(node, *args):
    return flat(node.ndp("doctor", f"--host-root={node.root}", *args, ok=False))


def until(plugin, reason, *words):
    return eventually(lambda: plugin.conditions(*words, reason=reason), f"{reason} {words}", pause=0.1)[0]


def shared_step(node, plugin, *words):
    step = flat(until(plugin, "DriverUnavailable", *words)["nextStep"])
    assert step in flat(node.ndp("status")) and step in doctor(node)
    return step


def replace_libraries(node, old, new):
    files = list((node.root / "usr/lib").rglob("*"))
    libraries = [file for file in files if file.name.endswith(old)]
    for file in libraries:
        shutil.copy(file, str(file).replace(old, new))
    for file in files:
        if file.is_symlink() and old in (target := os.readlink(file)):
            file.with_name("new").symlink_to(target.replace(old, new))
            file.with_name("new").replace(file)
    for file in libraries:
        file.unlink()


@pytest.mark.long
@pytest.mark.parametrize(("api", "strategy", "reason"), [
    ("device-plugin", "driver-mounts", "NoDriverMounts"), ("device-plugin", "cdi-cri", "NoCdiEntry"),
    ("dra", "auto", "NoCdiEntry")])
def test_new_libraries_under_the_loaded_module_need_a_reboot(node, fleet, config, api, strategy, reason):
    node.up("desktop")
    KINDS["kubeadm with the toolkit"].install(node.root)
    ndp = Instance(node, api, f"--device-list-strategy={strategy}", config=config).serve(1)
    old = ndp.plugin.status()["driver"]["version"]
    replace_libraries(node, old, NEW)
    cause = f"libraries have version {NEW}, but its kernel module has version {old}"
    step = shared_step(node, ndp.plugin, cause)
    assert step.startswith("drain and reboot the node") and until(ndp.plugin, reason, cause)["nextStep"] == step
    assert not re.search("--driver-root-ctr-path|ndp doctor(?! as root)", doctor(node) + flat(node.ndp("status")))
    fleet.add_node("n1", 1, 0)
    fleet.add_plugin("n1", **ndp.plugin.status())
    fleet.add_pod("ml/app", "n1", containerStatuses=[{"name": "c", "state": {"running": {}}}])
    assert step in flat(fleet.run("why", "ml/app"))
    node.sim("driver upgrade", "--version", NEW)
    eventually(lambda: not ndp.plugin.conditions(blocks=True) and ndp.offered(), "the new module cures it", pause=0.1)


def test_a_plugin_that_exits_logs_the_step(node):
    node.up("desktop")
    old = next(node.root.glob("usr/lib/*/libcuda.so.*.*")).name.removeprefix("libcuda.so.")
    replace_libraries(node, old, NEW)
    plugin = node.start_plugin()
    assert plugin.process.wait(60) == 1
    assert re.search(f"no usable NVIDIA driver.*{NEW}.*{old}.*drain and reboot", plugin.log())


@pytest.mark.parametrize(("version", "step"), [("470.1.01", "delete ndp's pod"), (NEW, "drain and reboot")])
def test_only_a_stale_library_in_the_container_needs_a_new_pod(node, config, monkeypatch, version, step):
    node.up("desktop")
    node.start_kubelet()
    node.sim("function --function nvmlInitWithFlags --error 18")
    (node.root / "proc/self").mkdir(exist_ok=True)
    (node.root / "proc/self/mountinfo").write_text(
        "8 7 0:50 / / rw - overlay overlay rw\n9 8 0:51 / /dev rw - tmpfs tmpfs rw\n"
        f"10 8 8:1 /x /usr/lib64/libnvidia-ml.so.{version} ro - ext4 /dev/sda1 rw\n")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(next(node.root.glob("usr/lib/*/libnvidia-ml.so.1")).parent))
    (node.root / "empty").mkdir()
    monkeypatch.setenv("DRIVER_ROOT_CTR_PATH", str(node.root / "empty"))
    plugin = node.start_plugin("--wait-for-driver", config=config, driver_root="empty")
    assert shared_step(node, plugin, version).startswith(step)


@pytest.mark.parametrize(("device", "driver", "is_old"), [
    ("0x1b81", "nouveau", True), ("0x1db4", None, True), ("0x1eb8", None, False)], ids=["GTX 1070", "V100", "T4"])
def test_a_card_before_turing_may_need_an_older_branch(node, config, device, driver, is_old):
    node.up("desktop")
    node.start_kubelet()
    node.sim("driver gone")
    (put_on_bus(node, node.gpus()[0]["pci"], driver) / "device").write_text(device)
    step = shared_step(node, node.start_plugin("--wait-for-driver", config=config))
    assert "modprobe nvidia" in step and ("may need an older branch" in step) == is_old
    cause = ": a GPU is bound to nouveau" if driver else ", but the node has 1 GPU "
    assert f"not loaded{cause}" in doctor(node)


def test_the_module_for_an_old_gpu_comes_before_the_consoles_nouveau(node, config):
    node.up("desktop")
    node.start_kubelet()
    node.sim("driver gone")
    (put_on_bus(node, node.gpus()[0]["pci"], None) / "device").write_text("0x1db4")
    (put_on_bus(node, "0000:e1:00.0", "nouveau") / "device").write_text("0x128b")
    assert shared_step(node, node.start_plugin("--wait-for-driver", config=config)).startswith("install NVIDIA's")
    assert "not loaded, but the node has 2 GPUs" in doctor(node)


def test_a_card_that_the_driver_does_not_list_may_need_the_open_module(node):
    node.up("desktop")
    node.start_kubelet()
    (put_on_bus(node, "0000:e1:00.0", "nvidia") / "device").write_text("0x2bb5")
    step = until(node.start_plugin(config=quick()), "GpuMissing")["nextStep"]
    assert "Blackwell needs the open module" in step.partition("reboot")[0]


def test_an_ignored_old_card_is_mentioned_but_is_no_fault(node):
    node.up("pcie-t4")
    (put_on_bus(node, "0000:e1:00.0") / "device").write_text("0x1b38")
    said = doctor(node, f"--driver-root-ctr-path={node.root}")
    assert "ok GPUs: the driver knows 4 of 5; a GPU before Turing" in said


def test_after_the_only_gpu_is_gone_the_step_takes_ndp_off_the_node(node, config, monkeypatch):
    node.serve("desktop", 1).stop()
    for command in "gpu --gpu 0 --remove", "boot", "driver gone":
        node.sim(command)
    (node.root / "sys/bus/pci/devices").mkdir(parents=True, exist_ok=True)
    monkeypatch.setenv("NODE_NAME", "n1")
    step = shared_step(node, node.start_plugin("--wait-for-driver", config=config), "no NVIDIA GPU on the PCI bus")
    check, command = step.split("only if the card was removed deliberately")
    assert check.startswith("check that the card")
    removed = command.partition("kubectl label node n1 ")[2].split()
    own = re.findall(r'Present = "(.+)"', (ROOT / "src/cluster/agent/presence_labels.h").read_text())
    assert removed and removed == [f"{label}-" for label in own]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("capabilities", ["-all", "-all,+sys_admin"])
def test_a_dry_run_warns_if_the_plugin_is_not_privileged(node, config, capabilities):
    def dry_run():
        eventually(lambda: plugin.status()["driver"].get("linksRead") and plugin.get("/readyz")[0] == 200, "it serves")
        return flat(node.ndp("reset", "0", "--dry-run"))

    plugin = node.serve("pcie-t4", 4, config=config)
    assert dry_run().endswith("ndp sees nothing that prevents the reset.")
    plugin.stop()
    plugin.process = subprocess.Popen(["setpriv", f"--bounding-set={capabilities}", *plugin.command])
    said = dry_run()
    assert "Warning: the reset will probably fail" in said and "devicePlugin.allowReset=true" in said
    assert "nothing that prevents" not in said


@pytest.mark.parametrize(("api", "is_vgpu", "profiles", "strategy", "devices"), [
    *((api, True, "3g.20gb", "single", 1) for api in APIS),
    ("device-plugin", False, "3g.20gb*2", "single", 2), ("dra", False, "3g.20gb,1g.5gb", "mixed", 2)])
def test_the_advised_mig_strategy_advertises_the_devices(node, config, api, is_vgpu, profiles, strategy, devices):
    node.up("dgx-a100", "--gpus", "1")
    KINDS["kubeadm without the toolkit"].install(node.root)
    node.partition(0, profiles)
    if is_vgpu:
        node.sim("set --vgpu-license 1")
    plugin = Instance(node, api, "--device-list-strategy=auto", config=config, env={"MIG_STRATEGY": "none"}).plugin
    node.until_called("nvmlDeviceGetComputeMode", 2)
    step = until(plugin, "MigModeIgnored")["nextStep"]
    advised = dict(re.findall(r"set (\w+)=(\w+)", step))
    assert advised == {"MIG_STRATEGY": strategy} and ("turn MIG off" in step) != is_vgpu
    plugin.stop()
    cured = Instance(node, api, "--device-list-strategy=auto", config=config, env=advised).serve(devices)
    assert not cured.plugin.conditions(reason="MigModeIgnored")


@pytest.mark.parametrize(("name", "before"), [("release.yaml", []), ("values.yaml", [{"kind": "HelmRepository"}])])
@pytest.mark.parametrize(("kind", "spec"), [
    ("HelmRelease", {"values": {"migStrategy": "mixed"}}), ("HelmChart", {"valuesContent": "migStrategy: mixed"}),
    ("Application", {"source": {"helm": {"valuesObject": {"migStrategy": "mixed"}}}})])
def test_validate_says_where_a_release_has_its_values(tmp_path, name, before, kind, spec):
    def validate(file, text):
        (tmp_path / file).write_text(text)
        return subprocess.run([BIN / "ndp", "config", "validate", tmp_path / file, f"--kubelet-socket={tmp_path}/k"],
                              capture_output=True, text=True, timeout=60, check=False)

    part = {"kind": kind, "spec": spec}
    refused = validate(name, yaml.safe_dump_all([*before, part]))
    assert refused.returncode == 1
    place, file = re.search(r"content of (\S+) .*?as (\S+),", flat(refused.stderr)).groups()
    for key in place.split("."):
        part = part[key]
    assert "valid Helm values" in validate(file, part if isinstance(part, str) else yaml.safe_dump(part)).stdout


def test_the_page_has_the_step_of_a_fault_that_may_clear_by_itself(node, config):
    config["health"]["recovery"] = {"holdOff": "1h"}
    plugin = node.serve("desktop", 1, config=config)
    node.await_events()
    node.xid(0, 61)
    assert f"What to do:</strong> {until(plugin, 'Xid61')['nextStep']}" in plugin.get("/")[1]
    assert bool(plugin.conditions(reason="ConfigWarning")) == ("autoReset" in config["health"])


def test_a_wait_and_a_release_name_their_subject(node, config):
    plugin = node.serve("desktop", 1, config=config)
    node.allocate(1, pod="train")
    node.write_config(config | {"sharing": {"timeSlicing": {"resources": [{"name": "nvidia.com/gpu", "replicas": 2}]}}})
    assert until(plugin, "HeldByPod")["message"].startswith("a pod from before the change still holds the device as ")
    (command,) = re.findall(r"^released the driver; no GPU is watched until `ndp (\w+)`", node.ndp("release"))
    assert node.ndp(command) == "reopened the driver\n"
    node.until_heard(0)
