"""A missing GPU stays visible until it is back, replaced or accepted."""

import contextlib
import json

import pytest

from support.sim.mps import Mps
from support.sim.node import GPU, LASTING, eventually, quick
from support.sim.pci import put_on_bus


def restart(node, plugin, *meanwhile, **options):
    """Returns the new plugin when it has its first list."""
    assert plugin.stop() == 0
    for command in meanwhile:
        node.sim(command)
    return start(node, **options)


def start(node, config=LASTING, **options):
    plugin = node.start_plugin(config=config, **options)
    eventually(lambda: plugin.status()["resources"], "the first list")
    return plugin


def until_registered(plugin):
    eventually(lambda: plugin.status()["resources"][0]["registration"]["registered"], "it is registered")


def counts(plugin):
    return plugin.metric("ndp_devices"), plugin.metric("ndp_devices_healthy")


def test_it_outlasts_restarts_and_reboots_until_it_is_accepted(node):
    plugin = node.serve(config=LASTING)
    gpu = node.gpus()[5]
    put_on_bus(node, gpu["pci"])
    for strategy, *meanwhile in (["envvar", "gpu --gpu 5 --remove"], ["cdi-cri"], ["auto", "boot"]):
        plugin = restart(node, plugin, *meanwhile, env={"DEVICE_LIST_STRATEGY": strategy})
        assert counts(plugin) == (8, 7) and plugin.metric("ndp_gpus") == 8
        (missing,) = plugin.conditions(blocks=True)
        assert missing["gpu"] == gpu["uuid"] and f"ndp health clear {gpu['uuid']}" in missing["nextStep"]
        until_registered(plugin)
        assert plugin.status()["summary"] == f"8 GPUs, 7 healthy, 7 free. GPU 5 ({gpu['pci']}) is missing."
    assert gpu["uuid"] in node.ndp("health", "clear", gpu["pci"])
    node.wait_for(capacity=7, allocatable=7)
    plugin = restart(node, plugin)
    assert counts(plugin) == (7, 7) and not plugin.conditions(blocks=True)
    node.sim("gpu --gpu 5 --add")
    node.wait_for(capacity=8, allocatable=8)


def test_clearing_its_index_does_not_clear_the_next_gpu(node):
    plugin = node.serve(config=LASTING)
    gone, broken = node.gpus()[2:4]
    node.await_events()
    node.sim("fault --gpu 3 --xid 48")
    plugin.until_unhealthy(broken["uuid"], "Xid48")
    node.wait_for(allocatable=7)
    plugin = restart(node, plugin, "gpu --gpu 2 --remove")
    refusal = node.ndp("health", "clear", "2", ok=False)
    assert f"{gone['pci']} (missing)" in refusal and broken["pci"] in refusal
    assert plugin.conditions(reason="Xid48") and plugin.conditions(reason="GpuMissing")
    node.ndp("health", "clear", gone["pci"])
    assert broken["uuid"] in node.ndp("health", "clear", "2")


def test_a_lost_gpu_keeps_its_mig_devices_over_a_restart(node):
    config = LASTING | {"flags": {"migStrategy": "mixed"}}
    node.up("dgx-h100", "--gpus", "2")
    node.partition(1, "1g.10gb*7")
    node.start_kubelet()
    plugin = restart(node, start(node, config), "gpu --gpu 1 --state lost", config=config)
    assert counts(plugin) == (8, 1)
    assert plugin.until_unhealthy(node.uuid(1), "GpuLost")["nextStep"].startswith("drain and reboot")


def test_an_index_in_the_configuration_does_not_move_to_the_next_gpu(node):
    config = LASTING | {"devices": {"exclude": [2]}}
    plugin = restart(node, node.serve("pcie-t4", 3, config=config), "gpu --gpu 0 --remove", config=config)
    assert [each["uuid"] for each in plugin.status()["notOffered"]] == [node.uuid(2)]


@pytest.mark.parametrize("slot", ["the same", "another"])
def test_a_replaced_gpu_is_not_missing(node, slot):
    plugin = node.serve("pcie-t4", 4)
    plugin.stop()
    file = node.kubelet_dir / ".ndp-gpus"
    before = json.loads(file.read_text())
    before["gpus"][1] |= {"uuid": "GPU-broken", "present": False}
    if slot == "another":
        before["gpus"][1]["pciBusId"] = "0000:f0:00.0"
        node.sim("boot")
    file.write_text(json.dumps(before))
    plugin = start(node)
    assert counts(plugin) == (4, 4) and not plugin.conditions(blocks=True)


def test_a_fence_stays_with_the_gpu_that_was_replaced(node):
    plugin = node.serve("pcie-t4", 4)
    node.ndp("health", "fence", "1", "--reason", "RMA-4711")

    def swap(old, new):
        """The simulated GPU keeps its UUID, so the stored files get another one."""
        assert plugin.stop() == 0
        for name in ".ndp-gpus", ".ndp-health":
            file = node.kubelet_dir / name
            file.write_text(file.read_text().replace(old, new))
        node.sim("boot")
        return start(node)

    plugin = swap(node.uuid(1), "GPU-broken")
    assert counts(plugin) == (4, 4) and not plugin.conditions(blocks=True)
    plugin = swap("GPU-broken", node.uuid(1))
    assert [each["reason"] for each in plugin.conditions(blocks=True)] == ["Fenced"]


def test_a_gpu_that_goes_to_a_virtual_machine_is_not_missing(node):
    plugin = node.serve("pcie-t4", 4, config=quick())
    gpu = node.gpus()[3]
    node.sim("gpu --gpu 3 --remove")
    node.wait_for(capacity=4, allocatable=3)
    put_on_bus(node, gpu["pci"], "vfio-pci")
    node.wait_for(capacity=3, allocatable=3)
    assert not plugin.conditions(blocks=True)


def test_a_gpu_that_only_the_bus_knows(node):
    node.up("pcie-t4")
    node.start_kubelet()
    for gpu in node.gpus():
        put_on_bus(node, gpu["pci"], "nvidia")
    put_on_bus(node, "0000:f0:00.0", "nvidia")
    put_on_bus(node, "0000:f1:00.0")
    put_on_bus(node, "0000:f1:00.1", pci_class="0x040300")  # its sound
    (put_on_bus(node, "0000:f1:00.4") / "physfn").symlink_to("../0000:f1:00.0")
    put_on_bus(node, "0000:f2:00.0", "nvgrace_gpu_vfio_pci")
    plugin = start(node, env={"NVIDIA_VISIBLE_DEVICES": "0,1,2,3"})
    assert not plugin.conditions(blocks=True), "it is not meant to see the others"

    plugin = restart(node, plugin)
    assert [each["gpu"] for each in plugin.conditions(reason="GpuMissing")] == ["0000:f0:00.0", "0000:f1:00.0"]
    assert counts(plugin) == (4, 4) and plugin.metric("ndp_conditions", reason="GpuMissing") == 2
    assert plugin.metric("ndp_gpus") == 6
    assert node.ndp("status").startswith("6 GPUs, 4 healthy, 4 free. GPU 0000:f0:00.0 is missing.")
    node.ndp("health", "clear", "f1:00.0")
    plugin = restart(node, plugin, "boot")
    assert [each["gpu"] for each in plugin.conditions(blocks=True)] == ["0000:f0:00.0"]
    node.write_config({"devices": {"exclude": ["0000:f0:00.0"]}})
    eventually(lambda: not plugin.conditions(blocks=True), "it is excluded")


def test_cards_that_are_not_meant_for_pods_are_not_missing(node):
    node.up("pcie-t4")
    node.start_kubelet()
    v100, gt710 = "0x1db4\n", "0x128b\n"
    (put_on_bus(node, node.gpus()[0]["pci"], "nvidia") / "device").write_text(v100)
    (put_on_bus(node, "0000:f0:00.0") / "device").write_text(v100)
    (put_on_bus(node, "0000:f0:00.0") / "driver_override").write_text("(null)\n")
    (put_on_bus(node, "0000:f1:00.0") / "driver_override").write_text("vfio-pci\n")
    (put_on_bus(node, "0000:f2:00.0", pci_class="0x030000") / "device").write_text(gt710)
    plugin = start(node)
    assert [each["gpu"] for each in plugin.conditions(blocks=True)] == ["0000:f0:00.0"]
    node.write_config({"devices": {"include": [node.gpus()[0]["pci"], node.uuid(1)]}})
    eventually(lambda: not plugin.conditions(blocks=True), "it is not included")


def test_commands_refuse_an_index_that_two_gpus_have(node):
    plugin = node.serve("pcie-t4", 4, config=LASTING)
    lost = node.gpus()[2]["pci"]
    node.sim("gpu --gpu 2 --remove")
    eventually(lambda: [gpu["index"] for gpu in plugin.status()["gpus"]].count(2) == 2, "two GPUs have the index")
    for command in ["health", "fence", "2", "--reason=RMA"], ["health", "unfence", "2"], ["reset", "2"]:
        assert f"{lost} (missing)" in " ".join(node.ndp(*command, ok=False).split())
    assert not plugin.conditions(reason="Fenced")


def test_the_old_layout_of_a_lost_gpu_does_not_block_the_others(node):
    config = LASTING | {"flags": {"migStrategy": "single"}}
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    assert start(node, config).stop() == 0
    node.sim("boot")
    node.partition(0, "1g.10gb*7")
    node.sim("gpu --gpu 1 --state lost")
    assert counts(start(node, config)) == (8, 7)


def test_a_replacement_takes_the_index_of_its_slot_while_another_gpu_is_missing(node):
    config = LASTING | {"devices": {"exclude": [1]}}
    assert node.serve("pcie-t4", 3, config=config).stop() == 0
    file = node.kubelet_dir / ".ndp-gpus"
    file.write_text(file.read_text().replace(node.uuid(2), "GPU-broken"))
    node.sim("gpu --gpu 0 --remove")
    assert [each["uuid"] for each in start(node, config).status()["notOffered"]] == [node.uuid(1)]


@pytest.mark.parametrize("reboot", [False, True])
def test_mps_has_the_indices_of_the_plugin(node, reboot):
    config = {"flags": {"plugin": {"rescanInterval": "1h"}}, "devices": {"include": [1]},
              "health": {"stateFile": str(node.kubelet_dir / ".ndp-health")},
              "sharing": {"mps": {"resources": [{"name": GPU, "replicas": 4}]}}}
    node.up("dgx-h100", "--gpus", "3")
    with contextlib.closing(Mps(node)) as daemon:
        assert daemon.start_plugin(config, capacity=4).stop() == 0
        node.sim("gpu --gpu 0 --remove")
        if reboot:
            node.sim("boot")
        daemon.start()
        assert eventually(daemon.served, "MPS is ready") == [node.uuid(1)]
        plugin = node.start_plugin(*daemon.plugin_args, config=config)
        node.wait_for(allocatable=4)

        # With no GPU missing, the next plugin takes the driver's indices.
        node.ndp("health", "clear", node.uuid(0))
        assert plugin.stop() == 0
        node.start_plugin(*daemon.plugin_args, config=config)
        eventually(lambda: daemon.served() == [node.uuid(2)], "MPS follows")
