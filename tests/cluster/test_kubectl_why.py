"""`kubectl ndp`, started by a real kubectl, in states that the real scheduler and kubelet make."""

import contextlib
import functools
import itertools
import re
import socket
import subprocess

import yaml

from support.api.fleet import kubectl
from support.cluster.cluster import EVENTS, NODE, OURS, PODS
from support.cluster.kubectl import until_printed
from support.cluster.workloads import Deployment, deployment_controllers
from support.containers.node import main_container
from support.sim.node import GPU, eventually

CONFIG_LABEL = "nvidia.com/device-plugin.config"
RUNTIME_CLASSES = "/apis/node.k8s.io/v1/runtimeclasses"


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


def evidence_in(said):
    return said.partition("\nEvidence:\n")[2].partition("Next step:")[0]


def until_evidence(cluster, pod, words):
    """Waits until the block has these words, and returns the whole answer."""
    said = until_printed(cluster, words, "why", pod.name)
    assert words in evidence_in(said)
    return said


def test_the_evidence_has_the_words_of_the_kubelet_and_the_scheduler(cluster):
    cluster.deploy("install")
    cluster.rolled_out()
    with contextlib.ExitStack() as undo:
        cluster.api("POST", RUNTIME_CLASSES, {"metadata": {"name": "absent"}, "handler": "absent"})
        undo.callback(cluster.api, "DELETE", f"{RUNTIME_CLASSES}/absent")
        closed = undo.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))  # without listening, so it refuses connections
        host, port = closed.getsockname()
        # An exec probe that runs just after the kill has "errored". A TCP probe has always "failed".
        probe = {"tcpSocket": {"host": host, "port": port}, "periodSeconds": 1, "failureThreshold": 2}
        killed = cluster.pod("killed", containers=[main_container({GPU: 1}, livenessProbe=probe, readinessProbe=probe)])
        sidecar = cluster.pod("sidecar", containers=[
            main_container({GPU: 1}), {"name": "logs", "image": f"{host}:{port}/logs:1"}])
        no_handler = cluster.pod("no-handler", {GPU: 1}, runtimeClassName="absent")

        until_evidence(cluster, killed, "Liveness probe failed")
        until_evidence(cluster, killed, "Readiness probe failed")
        evidence = evidence_in(until_evidence(cluster, killed, "Container main: "))
        assert "exit code" in evidence and "Liveness probe failed" in evidence and "Readiness probe failed" in evidence
        said = until_evidence(cluster, sidecar, "Container logs: ")
        assert "its image cannot be pulled" in said
        until_evidence(cluster, sidecar, "connection refused")
        said = until_evidence(cluster, no_handler, "no runtime for 'absent' is configured")
        assert "does not have the runtime" in said and "Event FailedCreatePodSandBox" in said

        cluster.api("PATCH", NODE, {"spec": {"taints": [{"key": "team", "value": "a", "effect": "NoSchedule"}]}})
        undo.callback(cluster.api, "PATCH", NODE, {"spec": {"taints": None}})
        # The scheduler may still place a pod before it has seen the taint.
        for attempt in itertools.count():
            refused = cluster.pod("refused", {GPU: 1})
            if eventually(functools.partial(scheduled, cluster, refused), "the scheduler decides") == "False":
                break
            assert attempt < 5
        evidence = evidence_in(until_evidence(cluster, refused, "untolerated taint team=a:NoSchedule: node"))
        assert "The scheduler says: 0/1 nodes are available: 1 node(s) had untolerated taint" in evidence
        assert "Event FailedScheduling" not in evidence


def test_the_overview_names_the_taint_and_the_label_that_keep_ndp_off_the_node(cluster):
    pool = {"key": "example.com/pool", "value": "notebooks", "effect": "NoSchedule"}
    needs = f"; the DaemonSet kube-system/{OURS} needs "
    with contextlib.ExitStack() as undo:
        undo.callback(cluster.label_node, {"selected": None})
        undo.callback(cluster.api, "PATCH", NODE, {"spec": {"taints": None}})
        cluster.api("PATCH", NODE, {"spec": {"taints": [{"key": GPU, "effect": "NoSchedule"}, pool]}})
        # The only toleration is that of NVIDIA's plugin, as after a migration.
        cluster.deploy("install", f"tolerations[0].key={GPU}", "tolerations[0].operator=Exists",
                       "nodeSelector.selected=gpus")
        toleration = "a toleration of the taint example.com/pool=notebooks:NoSchedule\n"
        until_printed(cluster, f"{needs}the node labels selected=gpus and {toleration}")

        cluster.label_node({"selected": "gpus"})
        assert "ndp.service" not in until_printed(cluster, needs + toleration)
        assert not cluster.plugin_pods(OURS)

        cluster.api("PATCH", NODE, {"spec": {"taints": [{"key": GPU, "effect": "NoSchedule"}]}})
        cluster.rolled_out()
        assert "the DaemonSet" not in until_printed(cluster, cluster.name)


def scheduled(cluster, pod):
    conditions = cluster.api("GET", f"{PODS}/{pod.name}")["status"].get("conditions", [])
    return next((each["status"] for each in conditions if each["type"] == "PodScheduled"), None)
