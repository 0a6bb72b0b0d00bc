"""Deployments whose program exits while its GPU is broken, as one with CUDA does."""

import contextlib
import urllib.error

from support.cluster.cluster import EVENTS, PODS, ClusterPod
from support.cluster.pods import uuids_in
from support.containers.node import main_container
from support.sim.node import GPU, eventually

APPS = "/apis/apps/v1/namespaces/default"
JOBS = "/apis/batch/v1/namespaces/default/jobs"
PROGRAM = 'trap exit TERM; until [ -e "/broken/$POD" ]; do sleep 1 & wait; done; exit 1'


class Deployment:
    def __init__(self, cluster, name, **spec):
        self.cluster, self.name = cluster, name
        container = main_container({GPU: 1}, command=["/bin/sh", "-c", PROGRAM],
                                   env=[{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                                   volumeMounts=[{"name": "broken", "mountPath": "/broken"}])
        volume = {"name": "broken", "hostPath": {"path": str(cluster.dir / "broken"), "type": "DirectoryOrCreate"}}
        cluster.api("POST", f"{APPS}/deployments", {"metadata": {"name": name}, "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}},
                         "spec": {"hostNetwork": True, "containers": [container], "volumes": [volume], **spec}}}})

    def pods(self):
        """The phase of each, by name."""
        return {each["metadata"]["name"]: each["status"]["phase"]
                for each in self.cluster.list(f"{PODS}?labelSelector=app%3D{self.name}")}

    def remove(self):
        self.cluster.api("DELETE", f"{APPS}/deployments/{self.name}")
        eventually(lambda: not self.pods(), f"the pods of {self.name} are gone", 180, 0.1)

    def serving(self, after=None):
        """Waits for a running pod other than `after`."""
        def running():
            return [name for name, phase in self.pods().items()
                    if phase == "Running" and (after is None or name != after.name)]

        (name,) = eventually(running, f"a new pod of {self.name} runs", 180, 0.1)
        return ClusterPod(self.cluster, name, None).running()


@contextlib.contextmanager
def deployment_controllers(cluster):
    """Also runs Jobs. Removes all Deployments and Jobs at the end. Their pods may stay."""
    program = cluster.start_more_controllers("deployment-controller,replicaset-controller,job-controller")
    try:
        yield
    finally:
        program.kill()
        program.wait()
        for kind in "deployments", "replicasets":
            cluster.api("DELETE", f"{APPS}/{kind}")
        cluster.api("DELETE", f"{JOBS}?propagationPolicy=Background")
        # Only the Job controller would remove its finalizer.
        for name in cluster.names(f"{PODS}?labelSelector=job-name"):
            with contextlib.suppress(urllib.error.HTTPError):  # a pod that has terminated may be gone by now
                cluster.api("PATCH", f"{PODS}/{name}", {"metadata": {"finalizers": None}})


def break_gpu_of(cluster, pod):
    """With XID 48. Returns its UUID."""
    (gpu,) = uuids_in(cluster, pod)
    cluster.xid(gpu, 48)
    (cluster.dir / "broken" / pod.name).touch()
    return gpu


@contextlib.contextmanager
def broken_gpu(cluster, uuid):
    """The GPU has XID 48, which does not clear by itself. Afterwards, ndp does not remember the fault."""
    with contextlib.ExitStack() as undo:
        undo.callback(cluster.ndp, "health", "forget", "all")
        undo.callback(cluster.ndp, "health", "clear", uuid)
        undo.callback(cluster.sim, "set --recovery-action 0")
        cluster.sim("set --recovery-action -1")  # otherwise only a reset would end the fault
        cluster.ndp("health", "forget", "all")  # a fault of an earlier test would make this a repeated one
        cluster.xid(uuid, 48)
        yield


def eviction_events(cluster, pod):
    """The count of each, by reason."""
    return {each["reason"]: each["count"] for each in cluster.list(EVENTS)
            if each["involvedObject"].get("name") == pod.name and each["reason"].startswith("GpuEviction")}
