"""A node whose MIG layout ndp can change."""

import json
import subprocess

import pytest

SMALL, QUARTER, HALF = (f"nvidia.com/mig-{name}" for name in ["1g.10gb", "2g.20gb", "3g.40gb"])
CONFIG = "nvidia.com/mig.config"
MAPS = "/api/v1/namespaces/kube-system/configmaps"
LAYOUTS = {"version": "v1", "mig-configs": {
    name: [{"devices": [15], "mig-enabled": True, "mig-devices": {"3g.40gb": 1, **more}}]
    for name, more in {"before": {"1g.10gb": 4}, "after": {"2g.20gb": 2}}.items()}}


@pytest.fixture
def changeable(cluster):
    """As on a real node, the driver and /dev can be changed through a read-only mount of the root."""
    mounts = [cluster.dir / "root" / name for name in [".ndp-sim", "dev"]]
    for path in mounts:
        subprocess.run(["mount", "--bind", path, path], check=True)
    cluster.sim("function --function nvmlEventSetWait_v2 --error timeout")  # the driver closes at once
    cluster.api("POST", MAPS, {"metadata": {"name": "layouts"}, "data": {"config.yaml": json.dumps(LAYOUTS)}})
    caps = cluster.dir / "root/dev/nvidia-caps"
    before = set(caps.iterdir())
    yield cluster
    print(cluster.plugin_logs())
    cluster.clean()
    cluster.api("DELETE", f"{MAPS}/layouts")
    cluster.label_node({CONFIG: None, f"{CONFIG}.state": None})
    subprocess.run(["umount", "--lazy", *mounts], check=True)
    cluster.sim("clear")
    cluster.sim("mig --gpu 15 --mode off")
    for path in set(caps.iterdir()) - before:
        path.unlink()


def check_device(cluster, pod, resource):
    """The pod's device exists, and its container has the nodes."""
    ((gpu, mig),) = cluster.held_mig(pod, resource)
    assert cluster.driver.mig_nodes(gpu, mig).items() <= pod.view().nodes.items()
