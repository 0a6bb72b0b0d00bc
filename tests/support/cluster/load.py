"""A steady stream of pods, to see whether a change fails any."""

import threading

from support.cluster.cluster import PODS, Cluster, ClusterPod
from support.containers.node import main_container
from support.sim.node import GPU, eventually


class Load:
    """Each second one more pod that asks for a GPU and ends at once."""

    def __init__(self, cluster: Cluster, most: int = 8) -> None:
        self.cluster = cluster
        self.most = most
        self.made = 0
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def pods(self, *phases: str) -> dict[str, dict]:
        return {pod["metadata"]["name"]: pod["status"] for pod in self.cluster.list(PODS)
                if pod["metadata"]["name"].startswith("load-") and pod["status"]["phase"] in phases}  # fmt: skip

    def _run(self) -> None:
        container = main_container({GPU: 1}) | {"command": ["/bin/true"]}
        spec = {"hostNetwork": True, "restartPolicy": "Never", "containers": [container]}
        while not self.stop.wait(1):
            # If the machine is too busy to keep up: the scheduler counts a GPU as free before the kubelet does, so a
            # node without a free GPU can reject a pod whatever the plugin does.
            if len(self.pods("Pending", "Running")) < self.most:
                ClusterPod(self.cluster, f"load-{self.made}", spec)
                self.made += 1

    def one_more(self) -> None:
        """Waits until a pod that is not there yet has run."""
        last = self.made
        eventually(lambda: any(int(name.removeprefix("load-")) > last for name in self.pods("Succeeded")),
                   f"a pod after load-{last} has run", 180)

    def rejected(self) -> list[str]:
        """Stops, and returns the messages of the pods that did not run."""
        self.stop.set()
        self.thread.join()
        eventually(lambda: not self.pods("Pending", "Running"), "all pods have ended", 180)
        return [f"{name}: {status}" for name, status in self.pods("Failed").items()]
