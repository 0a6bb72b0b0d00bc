"""The roles that the manual prints for a reader of `kubectl ndp`, under the real authorizer."""

import yaml

from support.cluster.cluster import OURS
from support.cluster.kubectl import until_printed
from support.manual import blocks
from support.sim.node import GPU

RBAC = "/apis/rbac.authorization.k8s.io/v1"
READER = "--as=reader"


def test_the_roles_allow_the_commands_that_read_and_no_command_on_a_node(cluster):
    cluster.deploy("install")
    cluster.rolled_out()
    runs = cluster.pod("runs", {GPU: 1})
    runs.running()
    waits = cluster.pod("waits", {GPU: 999})
    (printed,) = [each for each in blocks("docs/reference/security.md") if "ndp-reader" in each]
    created = []

    def grant(role):
        metadata = role["metadata"]
        scope = f"{RBAC}/namespaces/{metadata['namespace']}" if "namespace" in metadata else RBAC
        binding = {"metadata": metadata, "roleRef": {"kind": role["kind"], "name": metadata["name"]},
                   "subjects": [{"kind": "User", "name": "reader"}]}
        for suffix, body in ("s", role), ("bindings", binding):
            path = f"{scope}/{role['kind'].lower()}{suffix}"
            cluster.api("POST", path, body)
            created.append(f"{path}/{metadata['name']}")

    cluster_role, role = yaml.safe_load_all(printed)
    try:
        grant(cluster_role)
        until_printed(cluster, "pods/proxy", READER, "why", runs.name)
        grant(role)
        for words, *command in [
            ("nothing is wrong with its GPU", "why", runs.name),
            ("The scheduler says", "why", waits.name),
            ("there is no such Job", "why", "job/absent", "-n", "default"),
            ("there is no such Deployment", "why", "deployment/absent", "-n", "default"),
            ("there is no such StatefulSet", "why", "statefulset/absent", "-n", "default"),
            ("there is no such DaemonSet", "why", "daemonset/absent", "-n", "default"),
            ("ALLOCATABLE",),
            (f"default/{runs.name}", "top"),
            ("ndp advertises GPUs on 1 of 1", "check", OURS, "-n", "kube-system"),
        ]:
            answer = until_printed(cluster, words, READER, *command).lower()
            assert "forbidden" not in answer and "not known" not in answer, answer
        until_printed(cluster, "pods/exec", READER, "node", "node", "status")
    finally:
        for path in created:
            cluster.api("DELETE", path)
