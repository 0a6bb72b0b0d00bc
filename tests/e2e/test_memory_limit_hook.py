"""When a container starts, NVIDIA's own hook passes the limit of its shares to the simulated driver."""

import collections
import pathlib
import re

from support.containers.limit_hook import hook
from support.containers.node import main_container
from support.sim.node import GPU

__all__ = ["hook"]


def test_each_gpu_gets_the_sum_of_its_shares_whatever_the_pod_sets(node, hook):
    plugin = node.plugin("--device-list-strategy=cdi-cri", f"--nvidia-cdi-hook-path={hook}", config={
        "devices": {"include": [{"index": 0}, {"index": 1}]},
        "sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2, "memoryLimit": "10Gi"}]}}})
    assert not plugin.conditions(reason="MemoryLimitNotEnforced")
    own = [{"name": f"NVIDIA_GPU_MEMORY_{name}", "value": "70000"} for name in ["LIMIT", "REQUEST"]]
    pod = node.pod("limited", containers=[main_container({GPU: 3}, env=own)]).running()
    shares = collections.Counter(id.split("::")[0] for id in pod.resource_health(GPU))
    assert sorted(shares.values()) == [1, 2]

    view = pod.view()
    (cgroup,) = re.findall(r"^0::(.*)$", (view.proc / "cgroup").read_text(), re.MULTILINE)
    assert cgroup.endswith(view.id) and view.env["NVIDIA_GPU_MEMORY_LIMIT"] == "70000"
    assert sorted((node.root / ".ndp-sim/memory-limits").read_text().splitlines()) == sorted(
        f"{gpu} {count * 10 << 30} {count * 10 << 30} /sys/fs/cgroup{cgroup}" for gpu, count in shares.items())
    assert all(node.driver.gpu_nodes(gpu).items() <= view.nodes.items() for gpu in node.held(pod))
    assert not list(pathlib.Path("/run").glob("ndp-limit.*"))


def test_a_whole_gpu_gets_the_limit_that_its_pod_sets(node, hook):
    node.plugin("--device-list-strategy=cdi-mounts", f"--nvidia-cdi-hook-path={hook}")
    own = [{"name": f"NVIDIA_GPU_MEMORY_{name}", "value": "2048"} for name in ["LIMIT", "REQUEST"]]
    limits = node.root / ".ndp-sim/memory-limits"
    limits.unlink(missing_ok=True)
    node.pod("plain", containers=[main_container({GPU: 1})]).running()
    view = node.pod("limited", containers=[main_container({GPU: 1}, env=own)]).running().view()
    (line,) = limits.read_text().splitlines()
    assert f" {2 << 30} {2 << 30} " in line and line.endswith(view.id)
