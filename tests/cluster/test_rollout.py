"""A new pod of the plugin knows what the old one knew, and a broken node does not stop it."""

import re
import subprocess

import pytest

from support import ROOT
from support.api.fleet import kubectl
from support.cluster.cluster import CHART, OURS
from support.cluster.stopped_rollout import check_stopped_rollout
from support.manual import blocks
from support.sim.node import eventually

SOON = {"default": "version: v1\nhealth: {recovery: {holdOff: 1s, probes: 1, probeInterval: 1s}}"}
PLUGIN = f"kubectl -n kube-system exec daemonset/{OURS} --"


def run(cluster, command):
    env = {"PATH": f"{kubectl().parent}:/usr/bin:/bin", "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)}
    done = subprocess.run(["bash", "-c", command], env=env, capture_output=True, text=True, timeout=180, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def module(cluster):
    """The device number and the inode of /sys/module/nvidia in the plugin's pod."""
    (pod,) = cluster.plugin_pods(OURS)
    (container,) = [each["containerID"] for each in pod["status"]["containerStatuses"] if each["name"] != "agent"]
    task = f"/run/containerd/io.containerd.runtime.v2.task/k8s.io/{container.removeprefix('containerd://')}"
    return run(cluster, f"stat -c '%d %i' /proc/$(cat {task}/init.pid)/root/sys/module/nvidia").split()


def test_a_gpu_that_needs_a_reset_stays_unhealthy_until_the_module_is_loaded_again(cluster):
    (status,) = re.findall(r"^kubectl .* exec .* ndp status$", (ROOT / "README.md").read_text(), re.MULTILINE)
    cluster.sim("set --recovery-action -1")  # as driver 550, which does not say that a GPU needs a reset
    try:
        cluster.deploy("install", configs=SOON)
        cluster.rolled_out()
        assert "16 GPUs" in run(cluster, status)
        (of_one_node,) = [each for each in blocks("docs/troubleshooting.md") if "spec.nodeName=NODE" in each]
        assert "16 GPUs" in run(cluster, of_one_node.replace("NODE", cluster.name))
        cluster.xid(15, 48)
        cluster.rolled_out(gpus=15)
        device, inode = module(cluster)

        run(cluster, f"kubectl -n kube-system rollout restart daemonset/{OURS}")
        cluster.rolled_out(gpus=15)
        new_device, new_inode = module(cluster)
        assert new_device != device and new_inode == inode
        said = run(cluster, status)
        assert "XID 48" in said and "ndp reset" in said, said

        cluster.load_module_again()
        cluster.until_logged(OURS, "nvidia-device-plugin-ctr", "the nvidia module was loaded again")
        eventually(lambda: cluster.offered_gpus() == 16, "the GPU is back", 180)
    finally:
        cluster.sim("set --recovery-action 0")
        if cluster.offered_gpus() == 15:
            run(cluster, f"{PLUGIN} ndp health clear all")


def test_a_rollout_passes_a_node_that_has_lost_its_driver(cluster):
    def names():
        return {pod["metadata"]["name"] for pod in cluster.plugin_pods(OURS)}

    cluster.deploy("install", configs={"default": "version: v1\nhealth: {grace: 1s, polling: {interval: 1s}}"})
    cluster.rolled_out()
    old = names()
    cluster.sim("driver gone")
    try:
        eventually(lambda: cluster.offered_gpus() == 0, "the GPUs are Unhealthy", 180, pause=0.3)
        run(cluster, f"kubectl -n kube-system rollout restart daemonset/{OURS}")
        eventually(lambda: (now := names()) and not now & old, "the old pod is replaced", 180, pause=0.3)
    finally:
        cluster.sim("driver back")
    cluster.rolled_out()


@pytest.mark.parametrize("cluster", ["1.37", "1.34"], indirect=True)
def test_broken_gpus_stay_withheld_while_a_rollout_is_stopped(cluster, tmp_path):
    check_stopped_rollout(cluster, tmp_path, CHART)
