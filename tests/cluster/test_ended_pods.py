"""The step that frees the GPUs of ended pods if the plugin cannot ask the kubelet, as the manual prints it."""

import re
import subprocess

from support import ROOT
from support.api.fleet import kubectl
from support.containers.node import KUBELET_ROOT
from support.sim.node import GPU, eventually

SHARING = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}


def test_a_pod_without_gpus_frees_those_of_ended_pods_only(cluster):
    page = (ROOT / "docs/reference/install.md").read_text()
    (recipe,) = re.findall(r"```sh\n(kubectl run forget-ended-pods.*?)```", page, re.S)
    script = recipe.replace("REGISTRY", "localhost").replace("NODE", cluster.name)
    env = {"PATH": f"{kubectl().parent}:/usr/bin:/bin", "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)}
    plugin = cluster.plugin("--device-list-strategy=cdi-cri", config={})
    socket = KUBELET_ROOT / "pod-resources/kubelet.sock"
    hidden = socket.rename(socket.with_name("hidden"))
    try:
        ends, runs = cluster.pod("ends", {GPU: 13}), cluster.pod("runs", {GPU: 3})
        for pod in (ends, runs):
            pod.reported_container()
        cluster.write_config(SHARING)
        eventually(lambda: cluster.advertised().get(GPU) == [], "all GPUs wait for their pods")
        ends.remove()
        (unknown,) = eventually(lambda: plugin.conditions(reason="PodsUnknown"), "the plugin cannot ask")
        assert f"{GPU}: 0" in unknown["nextStep"] and not cluster.advertised()[GPU]

        with cluster.untouched(runs):
            subprocess.run(["sh", "-ec", script], env=env, timeout=180, check=True)
            eventually(lambda: cluster.offered_gpus() == 26, "the 13 GPUs of the ended pod are shared", 180)
        assert len(plugin.conditions(reason="HeldByPod")) == 3
    finally:
        hidden.rename(socket)
        plugin.stop()
        for path in cluster.dir.glob("cdi/*"):
            path.unlink()
