"""A busy node switches from time-slicing to MPS and back, with the rolling restart of docs/sharing.md."""

import contextlib
import json
import os
import re
import subprocess
import tempfile

import pytest

from support.api.fleet import kubectl
from support.cluster.agent import sync_volumes
from support.cluster.cluster import OURS, PODS, ClusterPod
from support.cluster.dra import remove_pods
from support.cluster.dra_guide import shell
from support.cluster.mps import MPS, client, clients
from support.containers.node import main_container
from support.manual import blocks
from support.sim.node import GPU, eventually

DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
REPLICAS = 20
(RESTART,) = [each for each in blocks("docs/sharing.md") if "rollout restart" in each]


def deploy(cluster, command, api, how):
    """Four GPUs with 24 shares. The upgrades add and remove the MPS pod."""
    config = {"devices": {"include": [{"index": index} for index in range(4)]},
              "sharing": {how: {"resources": [{"name": GPU, "replicas": 6}]}}}
    cluster.deploy(command, f"api={api}", "devicePlugin.env.HOST_ROOT=/driver-root",
                   f"mps.root={cluster.dir}/switch-{api}", configs={"default": json.dumps(config)})
    cluster.rolled_out(gpus=0 if api == "dra" else 24)
    sync_volumes(cluster)


def is_running(pod):
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def running(cluster):
    return [ClusterPod(cluster, pod["metadata"]["name"], None) for pod in cluster.list(PODS) if is_running(pod)]


def old_pods(cluster):
    """The messages of the condition, in which the node's own status has names."""
    said = shell(cluster, f"kubectl -n kube-system exec daemonset/{OURS} -- ndp status -o json 2>/dev/null")
    return " ".join(each["message"] for each in json.loads(said)["conditions"] if each["reason"] == "MixedSharing")


@contextlib.contextmanager
def all_keep_running(cluster):
    """Replays every change of a pod."""
    first = cluster.api("GET", PODS)
    pods = {pod["metadata"]["name"]: is_running(pod) for pod in first["items"]}
    path = f"{PODS}?watch=true&resourceVersion={first['metadata']['resourceVersion']}"
    with tempfile.NamedTemporaryFile("w+") as file, subprocess.Popen(
            [kubectl(), "get", "--raw", path], stdout=file, env=os.environ | {"KUBECONFIG": str(cluster.kubeconfig)},
    ) as watch:
        try:
            yield
            assert watch.poll() is None
        finally:
            watch.terminate()
        with open(file.name) as lines:
            events = [json.loads(line) for line in lines if line.endswith("\n")]
    for event in events:
        pod = event["object"]
        pods[pod["metadata"]["name"]] = event["type"] != "DELETED" and is_running(pod)
        assert sum(pods.values()) >= REPLICAS, pod
        assert pod["status"]["phase"] != "Failed" or "deletionTimestamp" in pod["metadata"], pod
    assert len(pods) == 3 * REPLICAS


def switch(cluster, api, how):
    old = running(cluster)
    deploy(cluster, "upgrade", api, how)
    eventually(lambda: set(re.findall(r"default/([\w-]+)", old_pods(cluster))) == {pod.name for pod in old},
               "the condition names all pods", 180, pause=1)
    said = shell(cluster, RESTART.replace("DEPLOYMENT", "infer"))
    assert "successfully rolled out" in said, said
    eventually(lambda: len(cluster.names(PODS)) == REPLICAS and not old_pods(cluster), "the old pods are gone", 180,
               pause=1)
    assert {"CUDA_MPS_PIPE_DIRECTORY" in pod.view().env for pod in running(cluster)} == {how == "mps"}


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_all_pods_keep_running_through_a_switch_to_mps_and_back(cluster, api):
    exclusive = cluster.dir / f"switch-{api}/.exclusive-gpus"
    with contextlib.ExitStack() as undo:
        undo.callback(cluster.start_more_controllers("deployment-controller,replicaset-controller").kill)
        deploy(cluster, "install", api, "timeSlicing")
        cluster.api("POST", DEPLOYMENTS, {"metadata": {"name": "infer"}, "spec": {
            "replicas": REPLICAS, "selector": {"matchLabels": {"app": "infer"}},
            "template": {"metadata": {"labels": {"app": "infer"}}, "spec": {
                "hostNetwork": True, "terminationGracePeriodSeconds": 1, "containers": [main_container({GPU: 1})]}}}})
        undo.callback(remove_pods, cluster)
        undo.callback(cluster.api, "DELETE", f"{DEPLOYMENTS}/infer")
        eventually(lambda: len(running(cluster)) == REPLICAS, "all pods run", 180, pause=1)

        with all_keep_running(cluster):
            switch(cluster, api, "mps")
            eventually(lambda: len(exclusive.read_text().split()) == 4, "the GPUs are exclusive")
            pod = running(cluster)[0]
            with client(pod) as pid:
                eventually(lambda: clients(pod) == [pid], "it is a client")
                switch(cluster, api, "timeSlicing")
                assert cluster.plugin_pods(MPS) and not exclusive.exists()
        cluster.removed(MPS)
