"""`kubectl ndp why` for Deployments, StatefulSets and DaemonSets. tests/cluster/release_batch.py has real ones."""

import urllib.parse

import pytest

from support.sim.node import GPU

KINDS = ["Deployment", "StatefulSet", "DaemonSet"]
HASH = "5d9f8b6c7d"
ENDINGS = {"Deployment": f"{HASH}-bcdf{{}}", "StatefulSet": "{}", "DaemonSet": "bcdf{}"}
QUOTA = "exceeded quota: gpus"
each_kind = pytest.mark.parametrize("kind", KINDS)


class Workload:
    """ml/web, which wants two pods, and has them according to its status."""

    def __init__(self, fleet, kind):
        self.fleet, self.kind = fleet, kind
        fleet.add_node("n1")
        self.path = f"/apis/apps/v1/namespaces/ml/{kind.lower()}s/web"
        fleet.api.put(self.path, spec={"selector": {"matchLabels": {"app": "web"}}})
        self.object = fleet.api.objects[self.path]
        self.count()

    def count(self, wanted=2, existing=2, ready=2, updated=2):
        if self.kind == "DaemonSet":
            self.object["status"] = {"desiredNumberScheduled": wanted, "currentNumberScheduled": existing,
                                     "numberReady": ready, "updatedNumberScheduled": updated, "observedGeneration": 1}
        else:
            self.object["spec"]["replicas"] = wanted
            self.object["status"] = {"replicas": existing, "readyReplicas": ready, "updatedReplicas": updated}

    def pod_name(self, number):
        return f"web-{ENDINGS[self.kind].format(number)}"

    def add_pod(self, number, node="n1", owner="web", revision=HASH, created="08:00:00", **status):
        name = self.pod_name(number).replace("web", owner).replace(HASH, revision)
        self.fleet.add_pod(f"ml/{name}", node, **status)
        kind, owner = ("ReplicaSet", f"{owner}-{revision}") if self.kind == "Deployment" else (self.kind, owner)
        self.fleet.api.objects[f"/api/v1/namespaces/ml/pods/{name}"]["metadata"] |= {
            "labels": {"pod-template-hash": revision}, "creationTimestamp": f"2026-01-01T{created}Z",
            "ownerReferences": [{"kind": kind, "name": owner, "controller": True}]}
        return name

    def add_event(self, reason, message, **about):
        self.fleet.api.put(f"/api/v1/namespaces/ml/events/{about['name']}.{reason}", reason=reason, message=message,
                           type="Warning", involvedObject=about, lastTimestamp="2026-01-01T09:00:00Z")

    def refuse(self):
        if self.kind == "Deployment":
            self.add_event("FailedCreate", QUOTA, kind="ReplicaSet", name=f"web-{HASH}")
        else:
            self.add_event("FailedCreate", QUOTA, kind=self.kind, name="web")

    def why(self, status=0):
        return self.fleet.run("why", f"{self.kind.lower()}/web", "-nml", status=status)


@pytest.mark.parametrize(("kind", "types"), [
    ("Deployment", "deploy deployments Deployment deployment.apps deployments.v1.apps"),
    ("StatefulSet", "sts statefulsets statefulset.apps"), ("DaemonSet", "ds daemonsets daemonset.apps")])
def test_types_are_named_as_for_kubectl(fleet, kind, types):
    web = Workload(fleet, kind)
    for each in types.split():
        assert fleet.run("why", f"{each}/web", "-nml").startswith(f"ml/web: this {kind} has no pods")
    assert "is not the name of a pod" in fleet.run("why", f"{kind}.apps.kruise.io/web", "-nml", status=2)
    fleet.api.delete(web.path)
    assert web.why(1) == (f"ml/web: there is no such {kind}.\n"
                          f"Next step: check the name with `kubectl get {kind.lower()}s -n ml`\n")


def test_a_pod_in_a_namespace_called_ds_comes_first_and_costs_no_more_requests(fleet):
    said = fleet.run("why", "ds/web", status=1)
    assert said.startswith("ds/web: there is no such pod") and "There is no DaemonSet default/web either" in said
    assert "`kubectl get daemonsets -A`" in said
    fleet.api.put("/apis/apps/v1/namespaces/default/daemonsets/web")
    assert fleet.run("why", "ds/web").startswith("default/web: this DaemonSet has no pods")
    fleet.add_pod("ds/web", gpus=0)
    for more in [], ["-nds"]:
        fleet.seen.clear()
        assert fleet.run("why", "ds/web", *more).startswith("ds/web: no container")
        assert [path for path, _ in fleet.seen if "/namespaces/" in path] == ["/api/v1/namespaces/ds/pods/web"]


@each_kind
def test_the_pod_that_tells_most_is_explained(fleet, kind):
    web = Workload(fleet, kind)
    first = web.add_pod(0)
    web.add_pod(1)
    web.add_pod(2, phase="Failed", reason="Evicted")
    web.add_pod(3, "", owner="api", phase="Pending")
    said = web.why()
    assert said.startswith(f"ml/{first}: it runs") and "api-" not in said
    assert (f"  {kind} web wants 2 pods, and has 2 ready\n  Pods of {kind} web, running: 2\n"
            f"  Pods of {kind} web, failed and replaced: 1\n") in said
    web.count(existing=1, ready=1)
    assert web.why().startswith(f"ml/{web.pod_name(2)}: it has failed")
    web.count(ready=1)
    if kind != "Deployment":
        fleet.api.delete(f"/api/v1/namespaces/ml/pods/{web.pod_name(2)}")
    unready = web.add_pod(1, conditions=[{"type": "Ready", "status": "False"}])
    assert web.why().startswith(f"ml/{unready}: ")
    waiting = web.add_pod(4, "", phase="Pending", gpus=9)
    said = web.why()
    assert said.startswith(f"ml/{waiting}: no node has 9 {GPU}") and f"not ready: {unready}\n" in said


def test_the_whole_selector_is_sent(fleet):
    web = Workload(fleet, "Deployment")
    web.object["spec"]["selector"]["matchExpressions"] = [
        {"key": "a", "operator": "In", "values": ["1", "2"]}, {"key": "b", "operator": "NotIn", "values": ["3"]},
        {"key": "c", "operator": "Exists"}, {"key": "d", "operator": "DoesNotExist"}]
    web.why()
    assert any(urllib.parse.unquote(path).endswith("labelSelector=app=web,a in (1,2),b notin (3),c,!d")
               for path, _ in fleet.seen)


@pytest.mark.parametrize(("kind", "says"), [
    ("Deployment", "`kubectl scale deployment -n ml web --replicas=1`"), ("StatefulSet", "is scaled to 0 replicas"),
    ("DaemonSet", "no node is eligible")])
def test_a_workload_that_wants_no_pods(fleet, kind, says):
    web = Workload(fleet, kind)
    web.count(0, 0, 0, 0)
    web.refuse()
    web.add_pod(0, phase="Failed")
    assert says in web.why()
    name = web.add_pod(1)
    fleet.api.objects[f"/api/v1/namespaces/ml/pods/{name}"]["metadata"]["deletionTimestamp"] = "2026-01-01T09:00:00Z"
    assert web.why().startswith(f"ml/{name}: it is being deleted")


@pytest.mark.parametrize("condition", [{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"},
                                       {"type": "Progressing", "status": "False", "reason": "ReplicaSetCreateError"}])
def test_only_its_status_says_that_a_deployment_cannot_create_pods(fleet, condition):
    web = Workload(fleet, "Deployment")
    web.count(existing=0)
    web.refuse()
    assert QUOTA not in web.why()
    web.object["status"]["conditions"] = [condition | {"message": QUOTA}]
    assert web.why(1).startswith(f'ml/web: Deployment web cannot create its pods.\n  Its status says: "{QUOTA}"')


@pytest.mark.parametrize("kind", KINDS[1:])
def test_a_refusal_counts_only_while_pods_are_missing(fleet, kind):
    web = Workload(fleet, kind)
    web.refuse()
    web.add_pod(0)
    assert QUOTA not in web.why()
    web.object["metadata"]["generation"] = 2  # the status is older than the spec
    assert QUOTA in web.why(1)
    del web.object["metadata"]["generation"]
    web.count(existing=1)
    assert web.why(1).startswith(f'ml/web: {kind} web cannot create its pods.\n  An event says: "{QUOTA}"')
    newer = web.add_pod(0, phase="Pending", created="09:00:01")
    said = web.why()
    assert said.startswith(f"ml/{newer}: ") and f'{kind} web lacks pods, and one was refused earlier: "{QUOTA}"' in said
    assert "quotas and policies" in said


def test_a_job_with_a_parallelism_of_zero(fleet):
    fleet.api.put("/apis/batch/v1/namespaces/ml/jobs/web", spec={"parallelism": 0})
    assert "its parallelism is 0" in fleet.run("why", "job/web", "-nml")
    failed = {"type": "Failed", "status": "True", "reason": "DeadlineExceeded"}
    fleet.api.put("/apis/batch/v1/namespaces/ml/jobs/web", spec={"parallelism": 0}, status={"conditions": [failed]})
    said = fleet.run("why", "job/web", "-nml")
    assert "Job web has failed" in said and "parallelism" not in said


def test_a_job_that_has_missed_its_deadline_names_its_refusal(fleet):
    failed = {"type": "Failed", "status": "True", "reason": "DeadlineExceeded"}
    fleet.api.put("/apis/batch/v1/namespaces/ml/jobs/web", status={"conditions": [failed]})
    Workload(fleet, "Deployment").add_event("FailedCreate", QUOTA, kind="Job", name="web")
    said = fleet.run("why", "job/web", "-nml")
    assert "Job web has failed" in said and QUOTA in said and "cannot create" not in said


def test_an_outdated_refusal_hides_none_of_another_owner(fleet):
    web = Workload(fleet, "Deployment")
    for revision, wanted in (HASH, 2), ("6666666666", 0):
        fleet.api.put(f"/apis/apps/v1/namespaces/ml/replicasets/web-{revision}", spec={"replicas": wanted})
        web.add_event("FailedCreate", QUOTA, kind="ReplicaSet", name=f"web-{revision}")
    outdated = fleet.api.objects["/api/v1/namespaces/ml/events/web-6666666666.FailedCreate"]
    outdated["lastTimestamp"] = "2026-01-01T09:04:00Z"
    said = fleet.run("why", "ml/web", status=1)
    assert HASH in said and QUOTA in said
    fleet.api.objects[f"/apis/apps/v1/namespaces/ml/replicasets/web-{HASH}"]["spec"]["replicas"] = 0
    assert QUOTA not in fleet.run("why", "ml/web", status=1)


@each_kind
def test_a_missing_pod_is_not_blamed_on_an_owner_that_has_its_pods(fleet, kind):
    def blames():
        return "cannot create" in fleet.run("why", "ml/web", status=1)

    web = Workload(fleet, kind)
    web.refuse()
    path = web.path.replace("deployments/web", f"replicasets/web-{HASH}")
    fleet.api.objects[path] = web.object
    assert not blames()
    web.count(existing=1)
    assert blames()
    fleet.api.delete(path)
    assert not blames()
    fleet.api.refuse["/apis/apps/"] = 403
    assert blames()


def test_a_refusal_in_the_rollout_of_ndp_ends_with_the_next_pod(fleet):
    web = Workload(fleet, "DaemonSet")
    plugin = fleet.add_plugin("n1")
    fleet.api.delete("/api/v1/namespaces/gpu/pods/ndp-n1")
    web.object["spec"]["template"] = {"spec": plugin["spec"]}
    web.count(updated=1)
    web.refuse()
    assert QUOTA in fleet.run() and QUOTA in web.why(1)
    web.add_pod(0, created="09:00:01")
    assert QUOTA not in fleet.run() and QUOTA not in web.why()


def test_a_rollout_that_waits_for_its_own_gpus(fleet):
    web = Workload(fleet, "Deployment")
    web.count(1, 2, 1, 1)
    web.object["spec"]["strategy"] = {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
    web.object["status"]["conditions"] = [{"type": "Progressing", "reason": "ProgressDeadlineExceeded"}]
    old = web.add_pod(0, revision="4444444444", gpus=8)
    new = web.add_pod(1, "", phase="Pending", conditions=[{"type": "PodScheduled", "message": f"Insufficient {GPU}"}])
    said = web.why()
    assert said.startswith(f"ml/{new}: ") and old in said and "maxUnavailable" in said
    assert "Its rollout has exceeded its progress deadline" in said
    web.count(2, 2, 2, 1)
    web.object["spec"]["paused"] = True
    assert "wants 2 pods, and has 2 ready and 1 up to date. Its rollout is paused" in web.why()


@each_kind
def test_the_fault_of_a_deleted_pod_is_named(fleet, kind):
    web = Workload(fleet, kind)
    # The replacement has another UID, even if it has the same name.
    name = web.add_pod(0)
    for each in name, "web-29345678-bcdfg", f"web-api-{HASH}-bcdfg", "web-api-0":
        web.add_event("Xid48", "XID 48", kind="Pod", name=each, uid="earlier")
    said = web.why()
    assert f"Deleted pods whose events report a GPU fault: {name}\n" in said and "with a GPU fault" not in said


@each_kind
def test_missing_rights(fleet, kind):
    web = Workload(fleet, kind)
    fleet.api.refuse["/pods"] = 403
    said = web.why()
    assert f"the pods of this {kind} cannot be read" in said and "has 2 ready" in said and "pods: 403" in said
    fleet.api.refuse["/apis/apps/"] = 403
    assert f"cannot read the {kind} ml/web: 403" in web.why(1)


def test_a_large_workload_gets_a_short_answer(fleet):
    web = Workload(fleet, "StatefulSet")
    web.count(2000, 2000, 500, 2000)
    for number in range(2000):
        if number % 7:
            web.add_pod(number, phase=["Running", "Pending", "Failed", "Succeeded"][number % 4])
        if number % 3 == 0:
            web.add_event("Xid48", "XID 48", kind="Pod", name=web.pod_name(number))
    said = web.why()
    assert len(said.splitlines()) <= 25 and max(map(len, said.splitlines())) < 200 and "running: 285\n" in said
