"""agent.evict: what its token may do, and which pods move. release_repair.py has whole repairs."""

import contextlib
import re

import pytest

from support.cluster.admin import reader
from support.cluster.cluster import OURS, PODS
from support.cluster.kubectl import until_printed
from support.cluster.pods import event_of
from support.cluster.rights import as_pod_of, with_token
from support.cluster.workloads import Deployment, break_gpu_of, deployment_controllers, eviction_events
from support.containers.node import main_container
from support.manual import blocks
from support.sim.node import GPU, eventually

__all__ = ["reader"]

MARK = {"type": "DisruptionTarget", "status": "True"}


def test_the_token_reaches_only_gpu_pods_of_its_node(cluster):
    def change(name, part="status", **fields):
        def answer():
            pod = cluster.api("GET", f"{PODS}/{name}")
            pod["status"].setdefault("conditions", []).append(MARK)
            said = agent("PUT", f"{PODS}/{name}/status", pod | {part: pod[part] | fields})
            return "has been modified" not in said and said

        return eventually(answer, "the kubelet has not changed the pod meanwhile")

    cluster.deploy("install", "agent.evict=true")
    cluster.rolled_out()
    agent = as_pod_of(cluster, OURS)
    # The garbage collector leaves a pod whose owner exists.
    uid = cluster.api("GET", "/api/v1/namespaces/default")["metadata"]["uid"]
    owners = [{"apiVersion": "v1", "kind": "Namespace", "name": "default", "uid": uid, "controller": True}]
    cases = {"own": ("node", {GPU: 1}, owners, "allowed"),
             "elsewhere": ("other", {GPU: 1}, owners, "only pods of the node"),
             "unscheduled": (None, {GPU: 99}, owners, "only pods of the node"),
             "cpu": ("node", {}, owners, "only pods with a GPU"),
             "zero": ("node", {GPU: 0}, owners, "only pods with a GPU"),
             "unowned": ("node", {GPU: 1}, [], "that a controller replaces")}
    with contextlib.ExitStack() as undo:
        for name, (node, limits, owned_by, _) in cases.items():
            cluster.api("POST", PODS, {"metadata": {"name": name, "ownerReferences": owned_by}, "spec": {
                "nodeName": node, "hostNetwork": True, "terminationGracePeriodSeconds": 2,
                "containers": [main_container(limits)]}})
        undo.callback(cluster.api, "DELETE", f"{PODS}/elsewhere?gracePeriodSeconds=0")
        eventually(lambda: "ndp evicts" in agent("DELETE", f"{PODS}/cpu"), "the policy is in force", pause=0.1)
        for name, (*_, says) in cases.items():
            assert says in agent("DELETE", f"{PODS}/{name}"), name
            assert says in change(name), name
        assert "own grace period" in agent("DELETE", f"{PODS}/own", {"dryRun": ["All"], "gracePeriodSeconds": 0})
        for part, fields in [("metadata", {"labels": {"a": "b"}}), ("metadata", {"finalizers": ["a.b/c"]}),
                             ("status", {"phase": "Failed"}), ("status", {"conditions": [MARK | {"type": "Ready"}]})]:
            assert "changes nothing else" in change("own", part, **fields), fields
        for method, path in [("GET", ""), ("DELETE", ""), ("GET", "/own"), ("PUT", "/own"), ("PATCH", "/own/status")]:
            assert "is forbidden: User" in agent(method, PODS + path), (method, path)

        # A token that belongs to no pod has no node.
        tokens = f"/api/v1/namespaces/kube-system/serviceaccounts/{OURS}-service-account/token"
        unbound = with_token(cluster, cluster.api("POST", tokens, {"spec": {}})["status"]["token"])
        assert "only pods of the node" in unbound("DELETE", f"{PODS}/unscheduled")


@pytest.mark.ci_feature
def test_a_pod_moves_and_those_that_stay_say_why(cluster, reader):
    reader.values.add({"agent": {"evictMinAge": "0s"}})
    reader.follow("evict: true", "docs/evict.md")
    reader.follow("validatingadmissionpolicybinding", "docs/evict.md")
    cluster.rolled_out()
    with deployment_controllers(cluster), contextlib.ExitStack() as undo:
        undo.callback(cluster.ndp, "health", "forget", "all")
        undo.callback(cluster.ndp, "health", "clear", "all")
        undo.callback(cluster.sim, "set --recovery-action 0")
        cluster.sim("set --recovery-action -1")  # otherwise only a reset would end the fault
        serve, pins = Deployment(cluster, "serve"), Deployment(cluster, "pinned", nodeName="node")
        bare, old, pinned = cluster.pod("bare", {GPU: 1}).running(), serve.serving(), pins.serving()
        for pod in old, pinned, bare:
            break_gpu_of(cluster, pod)
        new = serve.serving(after=old)
        old.gone()
        assert serve.pods() == {new.name: "Running"}
        assert "so ndp has deleted this pod" in event_of(cluster, old, "GpuEviction")
        assert "ndp has deleted" in " ".join(until_printed(cluster, "replacement", "why", old.name).split())
        assert eviction_events(cluster, old) == {"GpuEviction": 1}
        (listing,) = [each for each in blocks("docs/evict.md") if "get events" in each]
        assert old.name in reader.run(listing)

        for pod, why in (pinned, "sets nodeName"), (bare, "that a controller replaces"):
            event = event_of(cluster, pod, "GpuEvictionSkipped")
            said = until_printed(cluster, "evicted:", "why", pod.name)
            assert why in event and event in " ".join(said.split())
            assert eviction_events(cluster, pod) == {"GpuEvictionSkipped": 1}
        (command,) = re.findall(r"^ *kubectl delete .*", said, re.MULTILINE)
        reader.run(command)
        bare.gone()

    reader.values.take_out({"agent": {"evict": True}, "dra": {"evict": True}})
    reader.upgrade()
    cluster.rolled_out()
    agent = as_pod_of(cluster, OURS)
    eventually(lambda: "is forbidden: User" in agent("DELETE", f"{PODS}/any"), "the rollback removes the permission")
