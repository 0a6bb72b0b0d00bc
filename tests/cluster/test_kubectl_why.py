"""`kubectl ndp`, started by a real kubectl, in states that the real scheduler and kubelet make."""

import contextlib
import re
import subprocess

import yaml

from support.api.fleet import kubectl
from support.cluster.cluster import EVENTS, NODE, OURS, PODS
from support.cluster.kubectl import until_printed
from support.cluster.workloads import Deployment, deployment_controllers
from support.containers.node import main_container
from support.sim.node import GPU, eventually

CONFIG_LABEL = "nvidia.com/device-plugin.config"


def test_a_pod_that_waits_for_a_node(cluster):
    resource = "nvidia.com/mig-7g.999gb"  # the real node has never offered it
    pod = cluster.pod("waits", {resource: 1})
    why = ("why", f"pods/{pod.name}")
    assert f"no node advertises {resource}" in until_printed(cluster, "The scheduler says", *why)
    assert "403" in until_printed(cluster, 'User "eve" cannot', "--as=eve")

    # As the node controller leaves a node whose kubelet is silent.
    devices = {resource: "1", "pods": "9"}
    cluster.api("POST", "/api/v1/nodes", {
        "metadata": {"name": "dead"},
        "spec": {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]},
        "status": {"capacity": devices, "conditions": [{"type": "Ready", "status": "Unknown"}]}})
    try:
        assert "add a toleration" not in until_printed(cluster, "free is not ready", *why)
    finally:
        cluster.api("DELETE", "/api/v1/nodes/dead")

    uid = cluster.api("GET", f"{PODS}/{pod.name}")["metadata"]["uid"]
    cluster.api("POST", EVENTS, {
        "metadata": {"name": pod.name}, "type": "Normal", "reason": "TriggeredScaleUp", "message": "gpu 0->1",
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": pod.name, "uid": uid}})
    until_printed(cluster, "the autoscaler is adding", *why)


def test_a_pod_from_a_cordoned_node_to_a_lost_plugin(cluster):
    # First, so that the scheduler knows of it before it sees any GPU. Pods of a DaemonSet tolerate it.
    cluster.api("PATCH", NODE, {"spec": {"unschedulable": True}})
    try:
        cluster.deploy("install")
        cluster.rolled_out()
        # Its init container never ends, so it stays Pending.
        slow = cluster.pod("slow", {GPU: 1}, volumes=[{"name": "late", "configMap": {"name": "late"}}], initContainers=[
            main_container({}, "init", volumeMounts=[{"name": "late", "mountPath": "/late"}])])
        until_printed(cluster, "free is cordoned", "why", slow.name)
    finally:
        cluster.api("PATCH", NODE, {"spec": {"unschedulable": False}})
    runs = cluster.pod("runs", {GPU: 1})
    assert "it does not start" in until_printed(cluster, "configmap", "why", slow.name)
    cluster.api("POST", "/api/v1/namespaces/default/configmaps", {"metadata": {"name": "late"}})
    until_printed(cluster, "it is starting", "why", slow.name)

    runs.running()
    assert "Not known" not in until_printed(cluster, "nothing is wrong with its GPU", "why", runs.name)
    cluster.helm("uninstall", OURS)
    assert "the state of its GPU is not known" in until_printed(cluster, "no device plugin runs", "why", runs.name)


def test_time_slicing_under_a_deployment_that_holds_the_only_gpu(cluster):
    whole = {"version": "v1", "devices": {"include": [0]}}
    shared = whole | {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4}]}}}
    cluster.deploy("install", "config.default=whole",
                   configs={"whole": yaml.safe_dump(whole), "shared": yaml.safe_dump(shared)})
    cluster.rolled_out(gpus=1)
    with deployment_controllers(cluster), contextlib.ExitStack() as undo:
        server = Deployment(cluster, "server")
        old = server.serving()
        eventually(lambda: cluster.api("GET", NODE)["status"]["capacity"][GPU] == "1",
                   "the IDs of earlier tests have left the list")
        second = cluster.pod("second", {GPU: 1})
        undo.callback(cluster.label_node, {CONFIG_LABEL: None})
        with cluster.untouched(old):
            cluster.label_node({CONFIG_LABEL: "shared"})
            said = until_printed(cluster, "kubectl delete pod", "why", second.name)
            (command,) = re.findall(r"^ *(kubectl delete pod .*)", said, re.MULTILINE)
            assert "Broken" not in said
            for args in (), ("why", old.name), ("node", cluster.name, "status"):
                assert "a rolling restart is not enough" in " ".join(until_printed(cluster, command, *args).split())
        env = {"PATH": str(kubectl().parent), "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)}
        subprocess.run(command.split(), env=env, timeout=180, check=True)
        assert server.serving(after=old).gpu_nodes() == second.running().gpu_nodes()
