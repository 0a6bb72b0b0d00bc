"""A claim with several GPUs, of which one has disappeared since the scheduler allocated it."""

from support.sim.claims import prepared, serve
from support.sim.node import eventually, quick


def test_only_a_monitor_starts_without_one_of_its_gpus(node):
    dra, plugin = serve(node, gpus=2, config=quick() | {"dra": {"adminAccess": True}})
    node.sim("gpu --gpu 1 --remove")
    eventually(lambda: plugin.conditions(reason="GpuMissing"), "the GPU is missed")
    assert "gpu-1" in dra.refusal("job", "gpu-0", "gpu-1")
    assert not dra.cdi_file("job").exists()
    assert dra.prepare("monitor", "gpu-0", "gpu-1", adminAccess=True) == prepared("monitor", "gpu-0")
