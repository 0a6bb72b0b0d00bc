"""Device nodes: GPUs are Unhealthy without them, and pods keep them when systemd reloads."""

import pytest

from support.sim.dra import Dra
from support.sim.node import GPU, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance


def inject_driver(node):
    """As NVIDIA's runtime does with the plugin's container."""
    (node.root / "proc/self").mkdir(exist_ok=True)
    (node.root / "proc/self/mountinfo").write_text("9 8 8:1 /x /usr/lib64/libnvidia-ml.so.1 ro - ext4 /dev/sda1 rw\n")


@pytest.mark.parametrize("strategy", ["envvar", "volume-mounts", "cdi-cri", "envvar,cdi-annotations", "driver-mounts"])
def test_a_missing_node_blocks_from_the_first_list_until_it_is_there(node, strategy):
    node.up("pcie-t4")
    for path in ["/dev/nvidia-uvm", "/dev/nvidiactl", "/dev/nvidia2"]:
        node.remove_device(path)
    node.start_kubelet()
    plugin = node.start_plugin(f"--device-list-strategy={strategy}", "--rescan-interval=200ms")
    node.wait_for(capacity=4)
    assert len(node.unhealthy()) == 4 and len(node.lists()) <= 1
    assert plugin.conditions("UvmNodeMissing", blocks=True) and plugin.conditions("/dev/nvidiactl", blocks=True)
    node.add_device("/dev/nvidia-uvm", 508, 0)
    node.add_device("/dev/nvidiactl", 195, 255)
    node.wait_for(capacity=4, allocatable=3)
    node.add_device("/dev/nvidia2", 195, 2)
    node.wait_for(capacity=4, allocatable=4)


def bring_driver_back_without(node, plugin, path):
    """The driver answers again, and one of its nodes is still missing."""
    eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "the driver is away")
    node.sim("function --function nvmlInitWithFlags --error unknown")
    node.sim("driver back")
    node.remove_device(path)
    node.sim("function --function nvmlInitWithFlags --ok")
    eventually(lambda: not plugin.conditions(reason="DriverUnavailable"), "the driver is back")


@pytest.mark.parametrize("path", ["/dev/nvidia-uvm", "/dev/nvidiactl", "/dev/nvidia2"])
def test_a_node_that_returns_after_the_driver_has_the_rest_of_the_grace_period(node, path):
    plugin = node.serve("pcie-t4", 4, config=quick(grace="1h"))
    node.sim("driver gone")
    bring_driver_back_without(node, plugin, path)
    assert plugin.conditions(path, blocks=False) and len(node.lists()) == 1


@pytest.mark.long
@pytest.mark.parametrize("again", [False, True])
def test_a_node_that_does_not_return_blocks_after_the_grace_period(node, again):
    plugin = node.serve("pcie-t4", 4, config=quick(grace="5s"))

    def lose_driver():
        node.sim("driver gone")
        bring_driver_back_without(node, plugin, "/dev/nvidia-uvm")

    def is_blocked():
        if again:
            lose_driver()
        return plugin.conditions("UvmNodeMissing", blocks=True)

    lose_driver()
    eventually(is_blocked, "the grace period is over")
    node.wait_for(capacity=4, allocatable=0)


@pytest.mark.parametrize("way", ["auto", "envvar,cdi-cri", "dra"])
def test_a_late_node_blocks_at_once_if_the_answer_would_lack_it(node, way):
    node.up("pcie-t4")
    if way == "dra":
        plugin = Dra(node).serve(config=quick(grace="1h"))
    else:
        inject_driver(node)
        node.start_kubelet()
        plugin = node.start_plugin(f"--device-list-strategy={way}", config=quick(grace="1h"))
        node.wait_for(capacity=4, allocatable=4)
    node.sim("driver gone")
    bring_driver_back_without(node, plugin, "/dev/nvidia-uvm")
    assert plugin.conditions("UvmNodeMissing", blocks=True)


def test_a_driver_that_comes_late_at_boot_has_no_grace_for_its_nodes(node):
    node.up("pcie-t4")
    node.sim("driver gone")
    node.start_kubelet()
    plugin = node.start_plugin("--fail-on-init-error=false", config=quick(grace="1h"))
    bring_driver_back_without(node, plugin, "/dev/nvidia-uvm")
    node.wait_for(capacity=4, allocatable=0)
    assert plugin.conditions("UvmNodeMissing", blocks=True)
    assert [each["healthy"] for each in node.lists() if each["healthy"]] == []


def test_auto_passes_the_nodes_that_exist_although_a_runtime_brings_them(node):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "1g.10gb*1")
    for line in (node.root / "dev.list").read_text().splitlines():
        if line.startswith("/dev/nvidia-caps/"):
            node.remove_device(line.split()[0])
    inject_driver(node)
    node.start_kubelet()
    node.start_plugin("--device-list-strategy=auto", "--mig-strategy=single")
    node.wait_for(capacity=1, allocatable=1)
    uuid = node.gpus()[0]["mig"][0]["uuid"]
    answer = node.do("raw-allocate", resource=GPU, devices=[uuid])["response"]
    assert answer["envs"] == {"NVIDIA_VISIBLE_DEVICES": uuid, "NDP_VISIBLE_DEVICES": uuid}
    assert {device["hostPath"] for device in answer["devices"]} == {
        "/dev/nvidia0", "/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools", "/dev/nvidia-modeset"}


@pytest.mark.parametrize(("option", "at_risk"), [
    ("--device-list-strategy=envvar", True), ("--pass-device-specs", False), ("--device-list-strategy=auto", False)])
def test_the_doctor_names_what_a_reload_of_systemd_endangers(node, option, at_risk):
    def doctor():
        return " ".join(node.ndp("doctor", f"--host-root={node.root}").split())

    node.up("pcie-t4")
    inject_driver(node)
    node.start_kubelet()
    plugin = node.start_plugin(option)
    node.wait_for(capacity=4, allocatable=4)
    eventually(lambda: plugin.get("/readyz")[0] == 200, "the plugin is ready")
    assert "can lose their GPUs" not in doctor()
    (node.root / "run/systemd/system").mkdir(parents=True)
    assert "/dev/char has no link" in doctor()
    (node.root / "dev/char").mkdir()
    for line in (node.root / "dev.list").read_text().splitlines():
        _, _, major, minor, *_ = line.split()
        (node.root / f"dev/char/{major}:{minor}").touch()
    text = doctor()
    assert "/dev/char has no link" not in text
    assert ("set PASS_DEVICE_SPECS=true" in text) == at_risk
    (node.root / "dev/char/236:2").unlink()
    assert "/dev/char has no link to nvidia-cap2." in doctor()


@pytest.mark.parametrize("api", APIS)
def test_a_node_of_uvm_that_has_outlived_its_module_blocks_until_it_is_made_again(node, api):
    def load_uvm(major):
        (node.root / "proc/devices").write_text(f"Character devices:\n195 nvidia\n{major} nvidia-uvm\n")

    KINDS["k3s with the toolkit"].up(node)
    load_uvm(508)
    ndp = Instance(node, api, "--device-list-strategy=auto", config=quick()).serve(4)
    load_uvm(507)
    ndp.serve(0)
    assert ndp.plugin.conditions("outdated", reason="UvmNodeMissing", blocks=True)
    said = node.ndp("doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}", ok=False)
    assert "/dev/nvidia-uvm (its major number is outdated)" in " ".join(said.split())
    node.remove_device("/dev/nvidia-uvm")
    node.add_device("/dev/nvidia-uvm", 507, 0)
    ndp.serve(4)
