"""One more node for the cluster, with its own simulated machine, containerd and kubelet.

It has its own mounts, in which its directories are at the same paths as those of the first node. The two share the
network, so it has other ports and other addresses for pods.
"""

from __future__ import annotations

import copy
import json
import pathlib
import subprocess

from support import ROOT
from support.cluster.cluster import IMAGES, NETWORK, NODE_ADDRESS, Cluster
from support.containers.node import RealNode
from support.sim.node import eventually


class SecondNode(RealNode):
    name = "second"
    snapshotter = Cluster.snapshotter
    kubelet_ports = {"port": 11250, "readOnlyPort": 11255, "healthzPort": 11248}

    def __init__(self, cluster: Cluster) -> None:
        (cluster.dir / self.name).mkdir()
        super().__init__(cluster.dir / self.name, f"{cluster.cgroup}/{self.name}")
        self.cluster = cluster
        self.container_hooks = cluster.container_hooks
        self.logs = cluster.logs.with_name("second-node-logs")

    def start(self, gpus: int) -> None:
        self.up("dgx-h100", "--gpus", str(gpus))
        subprocess.run([ROOT / "tests/e2e/cgroup.sh", "make", self.cgroup], check=True)
        holder = self._spawn("unshare", "--mount", "sh", "-ec", f"""
            for folder in /run /var/lib /var/log; do mount -t tmpfs -o mode=0755 second $folder; done
            mkdir -p /var/lib/kubelet/device-plugins
            mount --bind {self.root} {self.cluster.root}
            mount --make-shared {self.cluster.root}
            exec sleep infinity""", folder=pathlib.Path("/usr/bin"))
        eventually(lambda: pathlib.Path(f"/proc/{holder.pid}/comm").read_text() == "sleep\n", "it has its mounts")
        self.enter = ("/usr/bin/nsenter", f"--target={holder.pid}", "--mount")
        self.files = pathlib.Path(f"/proc/{holder.pid}/root")

        network = copy.deepcopy(NETWORK)
        network["plugins"][0]["ipam"]["rangeStart"] = "10.88.128.1"
        (self.dir / "cni").mkdir()
        (self.dir / "cni/pods.conflist").write_text(json.dumps(network))
        self.start_containerd()
        self.load_image(next(IMAGES.glob(f"ndp-{self.cluster.version}-*.tar")))
        self.start_kubelet("1.37", f"--kubeconfig={self.cluster._write_kubeconfig(self.name)}",
                           f"--node-ip={NODE_ADDRESS}")
        labels = {"feature.node.kubernetes.io/pci-10de.present": "true"}
        eventually(lambda: self.cluster.api("PATCH", f"/api/v1/nodes/{self.name}", {"metadata": {"labels": labels}}),
                   "the second node is registered")

    def close(self) -> None:
        if self.enter:
            print(*(f"---- {log}\n{log.read_text(errors='replace')[-4000:]}"
                    for log in self.files.glob("var/log/pods/kube-system_*/*/*.log")), sep="\n")
        super().close()
