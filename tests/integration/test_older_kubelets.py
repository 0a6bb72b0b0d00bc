"""Older kubelets delete every file of their device-plugins directory when they start."""

from support.sim.node import LASTING, eventually


def empty(node):
    for file in node.kubelet_dir.glob(".ndp*"):
        if not file.is_dir():
            file.unlink()


def has_spares(node, *names):
    return all((node.kubelet_dir / name).samefile(node.kubelet_dir / ".ndp-spare-v1" / name) for name in names)


def test_fences_missing_gpus_and_the_configuration_outlast_a_reboot(node):
    plugin = node.serve("pcie-t4", 3, config=LASTING | {"devices": {"exclude": [0]}})
    eventually(lambda: has_spares(node, ".ndp-gpus", ".ndp-config"), "the GPUs and the configuration are safe")
    node.ndp("health", "fence", "1", "--reason", "slow")  # it answers when the fence is safe
    plugin.kill()
    node.sim("gpu --gpu 3 --remove")
    node.sim("boot")
    empty(node)

    plugin = node.start_plugin(config="version: v7")
    node.wait_for(capacity=3, allocatable=1)
    assert {each["reason"] for each in plugin.conditions(blocks=True)} == {"Fenced", "GpuMissing"}

    # A file that a person deletes stays away.
    assert plugin.stop() == 0
    (node.kubelet_dir / ".ndp-health").unlink()
    node.start_plugin(config="version: v7")
    node.wait_for(capacity=3, allocatable=2)


def test_a_running_plugin_writes_all_its_files_again(node):
    """Also those that it has only read, and without the help of the spares."""
    node.up("dgx-h100", "--gpus", "1")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")  # so the driver closes at once
    node.partition(0, "7g.80gb")
    node.sim("set --unrepairable 1")
    node.start_kubelet()
    settings = LASTING | {"flags": {"migStrategy": "mixed"}, "mig": {"layout": "all-7g.80gb"}}
    spared = [".ndp-health", ".ndp-gpus", ".ndp-degraded", ".ndp-changes", ".ndp-mig", ".ndp-config"]
    plugin = node.start_plugin(config=settings)
    eventually(lambda: plugin.conditions(reason="MemoryUnrepairable"), "the GPU is degraded")
    node.ndp("health", "fence", "0", "--reason", "slow")
    eventually(lambda: has_spares(node, *spared), "all is saved")
    node.ndp("release")
    assert plugin.stop() == 0
    stored = {name: (node.kubelet_dir / name).read_text() for name in [".ndp-release", ".ndp-mig", ".ndp-config"]}

    plugin = node.start_plugin(config=settings)
    eventually(lambda: plugin.conditions(reason="Fenced") and plugin.get("/readyz")[0] == 200, "it has started")
    for spare in (node.kubelet_dir / ".ndp-spare-v1").glob(".ndp-*"):
        spare.unlink()
    empty(node)
    eventually(lambda: has_spares(node, *spared) and (node.kubelet_dir / ".ndp-release").exists(), "all is back")
    assert {name: (node.kubelet_dir / name).read_text() for name in stored} == stored
    assert "slow" in (node.kubelet_dir / ".ndp-health").read_text()
