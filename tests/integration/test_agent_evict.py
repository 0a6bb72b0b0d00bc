"""The requests of `ndp-kube agent --evict`. tests/cluster has the real policy."""

import contextlib
import shutil

from support.api.agent import Agent, agent
from support.api.server import Refused
from support.sim.node import eventually

__all__ = ["agent"]

POD = {"metadata": {"deletionTimestamp": "2020-01-02T00:00:00Z", "deletionGracePeriodSeconds": 30},
       "status": {"startTime": "2020-01-01T00:00:00Z", "conditions": [{"type": "Ready"}]}}


def serve_pods(api):
    """Returns the list of requests that change a pod. The first of them meets a conflict."""
    changes, usual = [], api.answer

    def answer(method, path, query, body):
        if "/default/pods/" not in path:
            return usual(method, path, query, body)
        if path.endswith("/guarded"):
            raise Refused(403, "a webhook says no")
        if body.get("dryRun") != ["All"]:
            changes.append((f"{method} {path.partition('/pods/')[2]}", body))
            if len(changes) == 1:
                raise Refused(409, "the pod has changed")
        elif "gracePeriodSeconds" in body:
            raise Refused(422, "ndp evicts only with the pod's own grace period")
        return POD

    api.answer = answer
    return changes


def test_a_pod_is_marked_and_deleted_only_while_plugin_and_fault_last(agent, node, tmp_path):
    agent.serve()
    node.sim("set --recovery-action -1")
    for name in "cured", "guarded", "train":
        node.allocate(1, pod=name)
    node.xid("0,1,2,3,4,5,6,7", 48)
    file = agent.link.parent / "node.json"
    eventually(lambda: file.read_text().count('"podNames"') == 3, "the report names the pods")

    # This agent starts first, with the last report of a plugin that has ended.
    (tmp_path / "alone").mkdir()
    with contextlib.closing(Agent(tmp_path / "alone", node)) as alone:
        shutil.copy(file, alone.link.parent)
        changes, of_alone = serve_pods(agent.api), serve_pods(alone.api)
        for each in alone, agent:
            each.start("--evict")
            *_, said = each.until_event("cured", "Xid48", "GPU")
        node.ndp("health", "clear", said.removeprefix("GPU ").partition(":")[0])
        assert agent.until_event("train", "GpuEviction", "needs a reset (Xid48)")[0] == 1
        assert agent.until_event("guarded", "GpuEvictionSkipped", "a webhook says no")[0] == 1
        alone.api.stop()
    assert not of_alone
    assert [request for request, _ in changes] == ["PUT train/status", "PUT train/status", "DELETE train"]
    _, (_, marked), (_, deletion) = changes
    assert marked["metadata"] == {}
    assert [each["type"] for each in marked["status"]["conditions"]] == ["Ready", "DisruptionTarget"]
    assert deletion == {"preconditions": {"uid": "train"}}
