"""The status and the kubelet's lists agree also if a GPU is not a device of its own."""

import json

import pytest

from support.sim.node import GPU, LASTING, eventually


def two_gpus(tmp_path, platform):
    (tmp_path / "two.yaml").write_text(f"""platform: {platform}
driver: 580.00.01
cuda: "13.0"
gpus:
- {{name: NVIDIA Thor, memoryMiB: 125772, computeCapability: "11.0", pci: ["01:00"]}}
- {{name: NVIDIA RTX PRO 6000, memoryMiB: 97887, computeCapability: "12.0", pci: ["02:00"]}}
""")
    return str(tmp_path / "two.yaml")


def of_gpus(plugin, key):
    return [gpu[key] for gpu in plugin.status()["gpus"]]


@pytest.mark.parametrize("platform", ["tegra", "wsl"])
def test_a_fence_or_fault_blocks_the_device_for_all_gpus(node, tmp_path, platform):
    plugin = node.serve(two_gpus(tmp_path, platform), 1, config=LASTING)
    node.allocate(1)
    eventually(lambda: of_gpus(plugin, "occupancy") == ["held", "held"], "the pod is seen")
    node.ndp("health", "fence", "1", "--reason", "slow")
    node.wait_for(capacity=1, allocatable=0)
    assert of_gpus(plugin, "state") == ["Unhealthy (Fenced)", "fenced"]
    assert of_gpus(plugin, "availability") == ["none", "none"]
    assert len(plugin.conditions(reason="Fenced")[0]["pods"]) == 1
    node.ndp("health", "unfence", "1")
    node.wait_for(capacity=1, allocatable=1)
    node.sim("set --gpu 0 --recovery-action 1")
    node.wait_for(capacity=1, allocatable=0)
    assert of_gpus(plugin, "remedy") == ["reset", "none"]


@pytest.mark.parametrize(("before", "after"), [("tegra", "nvml"), ("nvml", "tegra")])
def test_gpus_are_not_handed_out_both_singly_and_as_one_device(node, tmp_path, before, after):
    plugin = node.serve(two_gpus(tmp_path, "tegra"), 1 if before == "tegra" else 2,
                        env={"DEVICE_DISCOVERY_STRATEGY": before})
    node.allocate(1)
    plugin.stop()
    plugin = node.start_plugin(f"--device-discovery-strategy={after}")
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is registered")
    assert plugin.status()["resources"][0]["healthy"] == 0
    assert of_gpus(plugin, "state") == ["waiting for a pod to end"] * 2
    assert "held" in of_gpus(plugin, "occupancy")


def test_gpus_of_another_plugin_are_not_available(node):
    node.up("dgx-h100", "--gpus", "1")
    node.kubelet_dir.mkdir()
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text(
        json.dumps({"Data": {"PodDeviceEntries": None, "RegisteredDevices": {GPU: ["nvidia0"]}}, "Checksum": 0}))
    node.start_kubelet()  # its control socket stands for the socket of the other plugin
    plugin = node.start_plugin("--rescan-interval=100ms")
    eventually(lambda: plugin.conditions(reason="OtherPlugin"), "the other plugin is noticed")
    assert plugin.status()["summary"] == (
        "1 GPU, 0 healthy. Another GPU plugin runs on this node. GPU 0 is not advertised.")
    assert of_gpus(plugin, "offered") == [{}]
    node.do("restart", lose_checkpoint=True)
    node.wait_for(capacity=1, allocatable=1)
    assert of_gpus(plugin, "state") == ["available"]


def test_holders_are_unknown_if_the_checkpoint_cannot_be_opened(node):
    node.up("dgx-h100", "--gpus", "1")
    (node.kubelet_dir / "kubelet_internal_checkpoint").mkdir(parents=True)
    plugin = node.start_plugin()
    eventually(lambda: plugin.conditions(reason="CheckpointUnreadable"), "that is reported")
    assert of_gpus(plugin, "occupancy") == ["unknown"]
