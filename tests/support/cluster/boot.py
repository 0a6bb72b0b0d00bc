"""The steps of a boot with ndp as a service on the host."""

from support.sim.node import eventually
from support.sim.service import start_service

REVERSED = ",".join(str(gpu) for gpu in reversed(range(16)))


def start_ndp(cluster, *args):
    """On the host, in place of the one that runs. Returns when systemd would start the kubelet."""
    for plugin in cluster.plugins:
        plugin.stop()
    return start_service(cluster, *cluster.machine_args(), *args)


def until_listed(cluster, plugin):
    """The kubelet writes its checkpoint when it has taken a list. The old file may have the same devices."""
    checkpoint = cluster.kubelet_dir / "kubelet_internal_checkpoint"

    def listed():
        socket = cluster.kubelet_dir / plugin.status()["resources"][0]["registration"]["endpoint"]
        return cluster.settled(plugin) and checkpoint.stat().st_mtime_ns >= socket.stat().st_mtime_ns

    eventually(listed, "the kubelet has the list", 180)
