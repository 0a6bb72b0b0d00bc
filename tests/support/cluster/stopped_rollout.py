"""A rollout that stops because only the new pod finds that all GPUs are broken."""

from support.cluster.admin import Admin
from support.cluster.cluster import OURS
from support.sim.node import GPU, eventually

PODS = "/api/v1/namespaces/kube-system/pods"


def check_stopped_rollout(cluster, folder, old_chart):
    """The GPUs must stay withheld, although the pod of `old_chart` sends lists in which they are Healthy."""
    admin, checkpoint = Admin(cluster, folder, None), cluster.kubelet_dir / "kubelet_internal_checkpoint"

    def names():
        return {pod["metadata"]["name"] for pod in cluster.plugin_pods(OURS)}

    def status(pod):
        return cluster.api("GET", f"{PODS}/{pod}:9440/proxy/status.json")

    def until_withheld_after_a_fence(gpu):
        # The new pod's list does not change, so only the old pod's list makes the kubelet write its checkpoint.
        before = checkpoint.stat().st_mtime_ns
        admin.run(f"kubectl -n kube-system exec {old} -c nvidia-device-plugin-ctr -- "
                  f"ndp health fence {gpu} --reason=worn")
        eventually(lambda: checkpoint.stat().st_mtime_ns != before and not cluster.advertised()[GPU],
                   "the new pod has replaced the old pod's list")

    cluster.reset_node(cluster.kubelet_version)
    cluster.sim("boot")
    cluster.helm("install", OURS, str(old_chart), f"--set=nvidiaDriverRoot={cluster.root}",
                 "--set=devicePlugin.env.DP_DISABLE_HEALTHCHECKS=all")
    cluster.rolled_out()
    (old,) = names()
    cluster.sim("set --remap-failure 1")
    try:
        cluster.deploy("upgrade")
        (new,) = eventually(lambda: names() - {old}, "the new pod exists", 180, pause=0.3)
        eventually(lambda: status(new)["deviceList"]["stopsRollout"], "it stops the rollout", 180, pause=0.3)
        eventually(lambda: not cluster.advertised()[GPU], "it withholds the GPUs")
        until_withheld_after_a_fence(0)
        until_withheld_after_a_fence(1)
        assert names() == {old, new} and "RowRemapFailed" in status(new)["deviceList"]["stopsRollout"]

        cluster.api("DELETE", f"{PODS}/{old}")
        cluster.rolled_out(gpus=0)
    finally:
        cluster.sim("set --remap-failure 0")
        cluster.clean()
        cluster.reset_node(cluster.kubelet_version)  # deletes the stored faults and fences
