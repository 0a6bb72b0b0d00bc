"""`kubectl ndp` names the failed pods that stop a rollout of the plugin."""

import json

import pytest

LABELS = {"app.kubernetes.io/name": "ndp", "app.kubernetes.io/instance": "one", "pod-template-generation": "1"}
COMMAND = ("kubectl -n gpu delete pod -l app.kubernetes.io/name=ndp,app.kubernetes.io/instance=one "
           "--field-selector status.phase=Failed")


@pytest.mark.parametrize("nodes", [1, 200], ids=["pods-by-node", "pods-of-the-cluster"])
def test_failed_pods_of_the_plugin_are_named(fleet, nodes):
    for number in range(nodes):
        fleet.add_node(f"n{number}")
    spec = fleet.add_plugin("n0")["spec"]
    fleet.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp", spec={"template": {"spec": spec}})
    fleet.add_pod("gpu/job", "n0", phase="Failed")
    assert "Failed pods" not in fleet.run() and "failedPods" not in fleet.run("-o", "json")

    names = [f"ndp-dead{number}" for number in range(5)]
    for name in names:
        fleet.api.put(f"/api/v1/namespaces/gpu/pods/{name}", LABELS, spec=spec, status={"phase": "Failed"})
    fleet.api.put("/api/v1/namespaces/gpu/pods/unlabelled", spec=spec, status={"phase": "Failed"})
    said = fleet.run()
    assert "ndp-dead0, ndp-dead1, ndp-dead2 and 2 more" in said and f"\n  {COMMAND}\n" in said
    assert json.loads(fleet.run("-o", "json"))["failedPods"] == [
        {"namespace": "gpu", "pods": ["unlabelled"], "nextStep": "kubectl -n gpu delete pod unlabelled"},
        {"namespace": "gpu", "pods": names, "nextStep": COMMAND}]
    assert ("GET /api/v1/namespaces/gpu/pods" in fleet.api.requests) == (nodes > 1)
