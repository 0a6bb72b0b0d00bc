"""NVIDIA's real nvidia-smi on a simulated machine. test_main_job.py has its resets."""

from support import realdriver


def test_the_plugin_starts_it_with_the_nodes_library(node):
    node.up()
    realdriver.install(node, "535")
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(allocatable=8)
    # It has loaded the simulated NVML, which lacks NVIDIA's private interface.
    assert "Mismatch in versions" in " ".join(node.ndp("reset", "3", "--dry-run", ok=False).split())
