"""GPUs shared by MPS: the chart, `mps-control-daemon` and real containers."""

import os

import pytest

from support.cluster.mps import MPS, PIPE, ask, can_write_to_pipe_directory, client, clients
from support.sim.node import GPU, eventually

CONFIGS = {"default": "version: v1", "shared": f"sharing: {{mps: {{resources: [{{name: {GPU}, replicas: 4}}]}}}}"}


@pytest.mark.ci_feature
def test_containers_share_a_gpu_through_upgrades(cluster):
    root = cluster.dir / "mps"
    cluster.deploy("install", f"mps.root={root}", configs=CONFIGS)
    cluster.rolled_out()
    # Both pods follow the node's label.
    cluster.label_node({"nvidia.com/device-plugin.config": "shared"})
    cluster.rolled_out(gpus=64)
    pod = cluster.pod("client", {GPU: 1}).running()
    view = pod.view()
    assert view.env["CUDA_MPS_PIPE_DIRECTORY"] == PIPE and not can_write_to_pipe_directory(pod)
    assert os.stat(view.root / "dev/shm").st_dev == os.stat(root / "shm").st_dev != os.stat(root).st_dev
    assert ask(pod, "get_default_active_thread_percentage") == "25.0"

    with client(pod) as pid:
        eventually(lambda: clients(pod) == [pid], "it is a client")
        (first,) = cluster.plugin_pods(MPS)
        with cluster.untouched(pod):
            cluster.deploy("upgrade", f"mps.root={root}", f"image.tag={cluster.version}-next", configs=CONFIGS)
            cluster.rolled_out(gpus=64)
            assert clients(pod) == [pid]
            # The upgrade has left this pod alone. It ends after its last client.
            cluster.api("DELETE", f"/api/v1/namespaces/kube-system/pods/{first['metadata']['name']}")
            eventually(lambda: cluster.offered_gpus() == 0, "new pods get no shared GPU")
            assert clients(pod) == [pid]
    cluster.rolled_out(gpus=64)
    # A DaemonSet replaces a pod that has ended before the kubelet has removed it.
    eventually(lambda: len(cluster.plugin_pods(MPS)) == 1, "the first pod is gone")
    (second,) = cluster.plugin_pods(MPS)
    assert second["spec"]["containers"][0]["image"].endswith("-next")
    assert clients(pod) == []
    cluster.label_node({"nvidia.com/device-plugin.config": None})
    eventually(lambda: cluster.offered_gpus() == 15, "all GPUs but that of the pod are offered as a whole")
