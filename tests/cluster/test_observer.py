"""The observer beside a plugin with running pods, by the commands of docs/observe.md."""

import gzip
import json
import pathlib
import re

from support.api.nvidia_shapes import DEPLOY, NVIDIAS, plain_manifest, variables
from support.cluster.admin import admin, labels
from support.cluster.cluster import DAEMONSETS
from support.cluster.nvidias import image_of_other_plugin
from support.cluster.observe_guide import GUIDE, containers_on, follow
from support.manual import samples, shows
from support.sim.node import GPU, eventually

__all__ = ["admin"]

OBSERVERS = "/api/v1/namespaces/ndp-observe/pods"
((COMPARE, SHOWN),) = samples(GUIDE)


def until_printed(admin, fits):
    eventually(lambda: fits(admin.run(f"{COMPARE} || true").replace("\nnode", "\ngpu-1")), "it is printed", 180,
               pause=0.1)


def test_the_guide_adds_the_observer_shows_worn_gpus_and_removes_it(cluster, admin):
    def state():
        # ndp, which stands in for the other plugin, has random numbers in the names of its sockets.
        files = [*cluster.kubelet_dir.glob("[!.]*"), *cluster.kubelet_root.glob("plugins*/*"),
                 *pathlib.Path("/var/run/cdi").glob("*")]
        return (cluster.offered_gpus(), containers_on(cluster, "node"),
                sorted(re.sub(r"-\w{8}\.sock", ".sock", str(file)) for file in files))

    def sockets():
        return {file: file.stat().st_ino for file in cluster.kubelet_dir.rglob("*") if file.is_socket()}

    admin.undo.callback(cluster.start_more_controllers("namespace-controller").kill)
    admin.undo.callback(cluster.sim, "clear")
    admin.create("/apis/node.k8s.io/v1/runtimeclasses", {"metadata": {"name": "nvidia"}, "handler": "nvidia"})
    cluster.stop_containerd()
    cluster.start_containerd("runc")
    image = image_of_other_plugin(cluster)
    # NVIDIA's plugin does not poll.
    plugin = plain_manifest(image, env=variables(DP_DISABLE_HEALTHCHECKS="all" if image == cluster.image else ""))
    plugin["spec"]["template"]["spec"]["runtimeClassName"] = "nvidia"
    cluster.api("POST", DAEMONSETS, plugin)
    cluster.rolled_out(NVIDIAS)
    pod = cluster.pod("runs", {GPU: 2}, runtimeClassName="nvidia").running()
    pod.reported_container()
    cluster.sim("set --gpu 3 --remap-failure 1")
    cluster.sim("set --gpu 5 --ecc-uncorrected 1")
    before, first_sockets = state(), sockets()

    assert "Warning" not in follow(admin, "create namespace")
    eventually(lambda: admin.run("kubectl -n ndp-observe get daemonset ndp-observe -o jsonpath="
                                 "{.status.observedGeneration},{.status.desiredNumberScheduled}") == "1,0",
               "no node is selected", pause=0.1)
    follow(admin, "observe=true")
    until_printed(admin, lambda text: "set runtimeClassName" in text)
    follow(admin, "NODE --ignore-not-found")
    eventually(lambda: not cluster.names(OBSERVERS), "the node has no observer")

    operators = {f"{DEPLOY}.client": "true", f"{DEPLOY}.device-plugin": "true"}
    cluster.label_node(operators)
    for step in "runtimeClassName", 'client":"true"', 'device-plugin":"true"', "observe=true":
        follow(admin, step)
    until_printed(admin, lambda text: shows(SHOWN, text))
    assert "Findings: 2." in follow(admin, "--observer-report", page="docs/reference/observe.md")
    recording = gzip.decompress((admin.folder / "ndp-report.jsonl.gz").read_bytes()).decode()
    assert all(map(json.loads, recording.splitlines()))
    assert "nvmlDeviceGetRemappedRows" in recording and cluster.uuid(3) not in recording
    assert (state(), sockets()) == (before, first_sockets)

    cluster.stop_kubelet()
    cluster._start_own_kubelet()
    eventually(lambda: sockets() != first_sockets and state() == before, "the other plugin has registered again", 180)
    until_printed(admin, lambda text: shows(SHOWN, text))

    for label, usual in (operators | {"nvidia.com/ndp.pause-monitors": None}).items():
        cluster.label_node({label: "paused-for-driver-upgrade"})
        eventually(lambda: not cluster.names(OBSERVERS), f"{label} stops the observer", 180)
        cluster.label_node({label: usual})
        eventually(lambda: cluster.names(OBSERVERS), "the observer returns", 180)
    follow(admin, "delete namespace")
    assert not cluster.names(OBSERVERS) and "nvidia.com/ndp.observe" not in labels(cluster)
    assert state() == before and len(pod.gpu_nodes()) == 2
