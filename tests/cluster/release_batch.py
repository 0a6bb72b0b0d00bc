"""`kubectl ndp why` beside the real scheduler and controllers, and the settings of docs/batch.md. `make dra-test`.

The node `node` has 16 GPUs and the device plugin. The node `second` has two GPUs and DRA.
"""

import contextlib
import urllib.error

import pytest
import yaml

from support.cluster.cluster import PODS, ClusterPod
from support.cluster.dra import SLICES, make_claim, remove_pods
from support.cluster.kubectl import until_printed
from support.cluster.move import VALUES
from support.cluster.pods import event_of, uuids_in
from support.cluster.second_node import SecondNode
from support.cluster.workloads import JOBS, broken_gpu, deployment_controllers
from support.containers.node import main_container
from support.manual import blocks, example
from support.sim.node import GPU, eventually

HOST = "kubernetes.io/hostname"
TAINT = {"key": "team", "value": "a", "effect": "NoSchedule"}
NOT_SELECTED = "didn't match Pod's node affinity/selector"
# A rank exits when any GPU of its Job breaks. Its replacement works until the test lets it finish.
RANK = """trap 'exit 143' TERM
if [ -e /state/fault ]; then awaited=done status=0; else awaited=fault status=1; fi
echo >"/state/started-$POD"
until [ -e /state/$awaited ]; do sleep 1 & wait; done; exit $status"""


@pytest.fixture(scope="module")
def both(machine):
    def published():
        return sum("taints" not in device for each in machine.list(SLICES)
                   for device in each["spec"].get("devices", []))

    machine.reset_node()
    second = SecondNode(machine)
    try:
        second.start(2)
        change(machine, "second", labels={"nvidia.com/ndp.api": "dra"})
        machine.deploy("install", *VALUES, "agent.evict=true")
        eventually(lambda: machine.offered_gpus() == 16 and published() == 2, "both nodes advertise GPUs", 300, 0.5)
        yield machine
        machine.clean()
    finally:
        second.close()


@pytest.fixture
def cluster(both, request):
    yield both
    if getattr(request.node, "failed", False):
        print(both.plugin_logs(), "---- events", both.warnings(), sep="\n")
    for node in "node", "second":
        change(both, node, labels={"pool": None}, taints=None, unschedulable=None)
    remove_pods(both)


def change(cluster, node, labels=None, **spec):
    cluster.api("PATCH", f"/api/v1/nodes/{node}", {"metadata": {"labels": labels or {}}, "spec": spec})


def requiring(key, operator, *values):
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]}}}


def with_claim(cluster):
    make_claim(cluster, "gpu")
    return {"containers": [main_container({}, resources={"claims": [{"name": "gpu"}]})],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}


def runs_on(cluster, pod):
    def node():
        found = cluster.api("GET", f"{PODS}/{pod.name}")
        return found["status"]["phase"] == "Running" and found["spec"]["nodeName"]

    return eventually(node, f"pod {pod.name} runs", 180, 0.2)


def fill_second(cluster):
    pod = cluster.pod("holder", {GPU: 2}, nodeSelector={HOST: "second"})
    assert runs_on(cluster, pod) == "second"
    return pod


def refused(cluster, scheduler_says, cause, step, limits=None, **spec):
    """Creates a pod, and checks what the scheduler and `why` say about it."""
    def decision(pod):
        conditions = cluster.api("GET", f"{PODS}/{pod.name}")["status"]["conditions"]
        return next((each for each in conditions if each["type"] == "PodScheduled"), None)

    # The scheduler may place a pod before it has seen the last change of a node.
    for _ in range(5):
        pod = cluster.pod("waits", limits or {GPU: 1}, **spec)
        if eventually(lambda pod=pod: decision(pod), "the scheduler decides", 180, 0.1)["status"] == "False":
            break
        pod.remove()
    assert scheduler_says in decision(pod)["message"]
    said = until_printed(cluster, cause, "why", pod.name)
    assert cause in said.splitlines()[0] and f"Next step: {step}" in said
    return pod


def test_a_selector_that_matches_no_node(cluster):
    pod = refused(cluster, f"2 node(s) {NOT_SELECTED}", "no GPU node matches its nodeSelector", "compare",
                  nodeSelector={"pool": "a"})
    change(cluster, "node", labels={"pool": "a"})
    assert runs_on(cluster, pod) == "node"


def test_an_affinity_that_matches_no_node(cluster):
    change(cluster, "node", labels={"pool": "9"})
    pod = refused(cluster, f"2 node(s) {NOT_SELECTED}", "no GPU node matches its required node affinity", "compare",
                  affinity=requiring("pool", "Gt", "10"))
    change(cluster, "second", labels={"pool": "80"})
    assert runs_on(cluster, pod) == "second"


def test_a_full_pool_beside_a_free_one(cluster):
    holder = cluster.pod("holder", {GPU: 16}).running()
    pod = refused(cluster, f"1 Insufficient {GPU}", f"on which it may run, no node has 1 {GPU} free", "wait until",
                  nodeSelector={HOST: "node"})
    holder.remove()
    assert runs_on(cluster, pod) == "node"


def test_a_pool_whose_nodes_are_too_small(cluster):
    affinity = requiring(HOST, "NotIn", "node")
    refused(cluster, "1 cannot allocate all claims", f"no node has 3 {GPU}, even if all are free", "request at most 2",
            {GPU: 3}, affinity=affinity).remove()
    assert runs_on(cluster, cluster.pod("fewer", {GPU: 2}, affinity=affinity)) == "second"


def test_a_taint_on_the_selected_node(cluster):
    change(cluster, "node", taints=[TAINT])
    pod = refused(cluster, "1 node(s) had untolerated taint", "each GPU node that it selects has a taint",
                  "add a toleration", nodeSelector={HOST: "node"})
    tolerations = cluster.api("GET", f"{PODS}/{pod.name}")["spec"].get("tolerations", [])
    cluster.api("PATCH", f"{PODS}/{pod.name}", {"spec": {"tolerations": [*tolerations, TAINT]}})
    assert runs_on(cluster, pod) == "node"


def test_a_taint_on_the_only_free_node(cluster):
    change(cluster, "node", taints=[TAINT])
    fill_second(cluster)
    pod = refused(cluster, "1 node(s) had untolerated taint", f"on which it may run, no node has 1 {GPU} free",
                  "if the pod is meant for a node such as node, add a toleration")
    change(cluster, "node", taints=None)
    assert runs_on(cluster, pod) == "node"


def test_a_cordon_on_the_selected_node(cluster):
    change(cluster, "second", unschedulable=True)
    pod = refused(cluster, "1 node(s) were unschedulable", f"each node with 1 {GPU} free is cordoned",
                  "repair or uncordon", nodeSelector={HOST: "second"})
    change(cluster, "second", unschedulable=None)
    assert runs_on(cluster, pod) == "second"


def test_a_claim_in_a_pool_without_dra(cluster):
    change(cluster, "node", labels={"pool": "a"})
    pod = refused(cluster, NOT_SELECTED, "its claims need a node that advertises its GPUs by DRA", "label a node",
                  nodeSelector={"pool": "a"}, **with_claim(cluster))
    change(cluster, "second", labels={"pool": "a"})
    assert runs_on(cluster, pod) == "second"


def test_a_claim_in_a_full_pool(cluster):
    holder = fill_second(cluster)
    pod = refused(cluster, "1 cannot allocate all claims", "no node has 1 gpu.nvidia.com free", "wait until",
                  affinity=requiring(HOST, "In", "second"), **with_claim(cluster))
    holder.remove()
    assert runs_on(cluster, pod) == "second"


def add_job(cluster, name, state, **spec):
    container = main_container({GPU: 1}, command=["/bin/sh", "-c", RANK],
                               env=[{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                               volumeMounts=[{"name": "state", "mountPath": "/state"}])
    cluster.api("POST", JOBS, {"metadata": {"name": name}, "spec": {
        "completionMode": "Indexed", "completions": 4, "parallelism": 4, **spec, "template": {"spec": {
            "restartPolicy": "Never", "hostNetwork": True, "nodeSelector": {HOST: "node"}, "containers": [container],
            "volumes": [{"name": "state", "hostPath": {"path": str(state)}}]}}}})


def test_a_gang_survives_an_xid_that_terminates_all_its_ranks(cluster):
    def until_started(count):
        def started():
            return sorted(path.name.removeprefix("started-") for path in state.glob("started-*"))

        eventually(lambda: len(started()) == count, f"{count} pods have started", 300, 0.2)
        return started()

    def outcome(job):
        def ended():
            status = cluster.api("GET", f"{JOBS}/{job}")["status"]
            return {each["type"] for each in status["conditions"]} & {"Complete", "Failed"}

        return eventually(ended, f"Job {job} has ended", 300, 0.2)

    state = cluster.dir / "gang"
    state.mkdir()
    (printed,) = [yaml.safe_load(each) for each in blocks("docs/batch.md") if "backoffLimitPerIndex" in each]
    of_example = {key: value for key, value in example("training-job/job.yaml")[0]["spec"].items() if key != "template"}
    with deployment_controllers(cluster), contextlib.ExitStack() as undo:
        add_job(cluster, "gang", state, suspend=True, **printed)
        for name in "gang", "job/gang":
            assert until_printed(cluster, "suspended", "why", name).startswith("default/gang: this Job is suspended")
        cluster.api("PATCH", f"{JOBS}/gang", {"spec": {"suspend": False}})
        # The settings for one pod do not suffice.
        add_job(cluster, "plain", state, **of_example)
        rank = ClusterPod(cluster, until_started(8)[2], None).running()
        (gpu,) = uuids_in(cluster, rank)
        undo.enter_context(broken_gpu(cluster, gpu))
        event_of(cluster, rank, "Xid48")
        (state / "fault").touch()
        assert outcome("plain") == {"Failed"}
        said = until_printed(cluster, "Job plain has failed", "why", "plain")
        assert "GPU fault" not in said

        said = until_printed(cluster, "Job gang, running: 4", "why", "job/gang")
        assert said.startswith(f"default/{rank.name}: ") and "XID 48" in said
        assert f"Pods of Job gang, with a GPU fault: {rank.name}\n" in said
        (state / "done").touch()
        assert outcome("gang") == {"Complete"}
        assert cluster.api("GET", f"{JOBS}/gang")["status"]["failed"] == 4
        until_printed(cluster, "this Job has completed", "why", "gang")


class Team:
    """A namespace with real controllers. Its pods wait for a node, so they need neither a GPU nor ndp."""

    def __init__(self, cluster):
        self.cluster = cluster

    def path(self, plural):
        group = {"jobs": "apis/batch", "pods": "api", "events": "api", "resourcequotas": "api"}.get(plural, "apis/apps")
        return f"/{group}/v1/namespaces/team/{plural}"

    def add(self, plural, name, pod=None, **spec):
        template = {"metadata": {"labels": {"app": "model", "name": name}},
                    "spec": {"containers": [main_container({GPU: 1})], "schedulingGates": [{"name": "test"}]}}
        if plural == "jobs":
            template["spec"]["restartPolicy"] = "Never"
        else:
            spec["selector"] = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["model", "other"]},
                                                     {"key": "canary", "operator": "DoesNotExist"}]}
        template["spec"] |= pod or {}
        self.cluster.api("POST", self.path(plural), {"metadata": {"name": name}, "spec": spec | {"template": template}})

    def limit_pods(self, count):
        path, hard = self.path("resourcequotas"), {"hard": {"pods": str(count)}}
        if self.cluster.names(path):
            self.cluster.api("PATCH", f"{path}/pods", {"spec": hard})
        else:
            self.cluster.api("POST", path, {"metadata": {"name": "pods"}, "spec": hard})
        eventually(lambda: self.status("resourcequotas", "pods")["hard"] == hard["hard"], "the quota applies", 180)

    def status(self, plural, name):
        return self.cluster.api("GET", f"{self.path(plural)}/{name}")["status"]

    def pods(self, name, count):
        def listed():
            found = self.cluster.list(f"{self.path('pods')}?labelSelector=name%3D{name}")
            return len(found) == count and [each["metadata"] for each in found]

        return eventually(listed, f"{name} has {count} pods", 300, 0.3)

    def report_fault(self, pod):
        self.cluster.api("POST", self.path("events"), {
            "metadata": {"generateName": "fault-"}, "type": "Warning", "reason": "Xid48", "message": "XID 48",
            "involvedObject": {"kind": "Pod", "namespace": "team", "name": pod["name"], "uid": pod["uid"]}})

    def why(self, words, name):
        return until_printed(self.cluster, words, "why", name, "-n", "team")


@pytest.fixture
def team(machine):
    if "team" not in machine.names("/api/v1/namespaces"):
        machine.api("POST", "/api/v1/namespaces", {"metadata": {"name": "team"}})
    made = Team(machine)
    controllers = machine.start_more_controllers(",".join(
        f"{each}-controller" for each in ("job", "deployment", "replicaset", "statefulset", "resourcequota")))
    yield made
    controllers.kill()
    controllers.wait()
    for plural in "jobs", "deployments", "replicasets", "statefulsets", "daemonsets", "resourcequotas", "events":
        machine.api("DELETE", f"{made.path(plural)}?propagationPolicy=Background")
    for name in machine.names(made.path("pods")):
        with contextlib.suppress(urllib.error.HTTPError):  # the garbage collector deletes them too
            machine.api("PATCH", f"{made.path('pods')}/{name}", {"metadata": {"finalizers": None}})
            machine.api("DELETE", f"{made.path('pods')}/{name}?gracePeriodSeconds=0")


def test_a_job_gets_its_pods_after_its_events_are_used_up(team):
    team.limit_pods(30)
    team.add("jobs", "large", parallelism=32, completions=32, completionMode="Indexed")
    team.pods("large", 30)
    assert "exceeded quota" in team.why("Job large cannot create its pods", "job/large")
    team.limit_pods(32)
    eventually(lambda: team.status("jobs", "large")["active"] == 32, "all pods exist", 300, 0.3)
    events = team.cluster.list(f"{team.path('events')}?fieldSelector=involvedObject.name%3Dlarge")
    assert sum(each["count"] for each in events if each["reason"] == "SuccessfulCreate") < 32
    said = team.why("Pods of Job large, waiting: ", "job/large")
    assert "waits for the scheduling gate" in said and "quota" not in said


@pytest.mark.parametrize(("plural", "length", "spec"), [
    ("jobs", 60, {}), ("jobs", 57, {"completionMode": "Indexed", "completions": 1}),
    ("deployments", 20, {}), ("deployments", 52, {}), ("deployments", 60, {}), ("statefulsets", 20, {}),
    ("daemonsets", 60, {"pod": {"nodeSelector": {HOST: "node"}}})])
def test_the_fault_of_a_deleted_pod_is_found_by_its_name(team, plural, length, spec):
    name = f"{plural}-{length}-finetune-llama-70b-instruct-lr3e-5-seed42-20270108-workers"[:length - 1] + "x"
    team.add(plural, name, **spec)
    (pod,) = team.pods(name, 1)
    team.report_fault(pod)
    team.why(f"with a GPU fault: {pod['name']}\n", f"{plural}/{name}")
    team.cluster.api("DELETE", f"{team.path('pods')}/{pod['name']}")
    said = team.why(f"Deleted pods whose events report a GPU fault: {pod['name']}\n", f"{plural}/{name}")
    assert "with a GPU fault" not in said


def test_a_job_fails_while_its_pod_hangs(team):
    # No kubelet confirms the deletion.
    team.add("jobs", "hangs", {"nodeName": "lost", "schedulingGates": []})
    (pod,) = team.pods("hangs", 1)
    team.cluster.api("PATCH", f"{team.path('jobs')}/hangs", {"spec": {"activeDeadlineSeconds": 1}})
    eventually(lambda: team.status("jobs", "hangs")["conditions"], "the deadline has passed", 180, 0.2)
    said = team.why(f"Pods of Job hangs, terminating: {pod['name']}\n", "job/hangs")
    assert "Job hangs has failed" in said and "it is being deleted" in said
    assert [each["type"] for each in team.status("jobs", "hangs")["conditions"]] == ["FailureTarget"]


def test_an_indexed_job_does_not_get_the_pods_of_another_job(team):
    team.add("jobs", "train", parallelism=2, completions=2, completionMode="Indexed")
    team.pods("train", 2)
    for other in "train-1", "train-7":
        team.add("jobs", other)
        (pod,) = team.pods(other, 1)
        team.report_fault(pod)
        assert "GPU fault" not in team.why("Pods of Job train, waiting", "job/train")
        team.cluster.api("DELETE", f"{team.path('pods')}/{pod['name']}")
        team.why(f"Deleted pods whose events report a GPU fault: {pod['name']}\n", f"job/{other}")
        assert "GPU fault" not in team.why("Pods of Job train, waiting", "job/train")


@pytest.mark.parametrize(("kind", "spec"), [
    ("Deployment", {}), ("StatefulSet", {}), ("DaemonSet", {"pod": {"nodeSelector": {HOST: "node"}}})])
def test_a_workload_from_a_refusal_to_no_replicas(team, kind, spec):
    plural = f"{kind.lower()}s"
    team.add("jobs", "neighbour")  # the selector matches its pod too
    team.pods("neighbour", 1)
    team.limit_pods(1)
    team.add(plural, "serve", **spec)
    assert "exceeded quota" in team.why(f"{kind} serve cannot create its pods", f"{plural}/serve")
    team.why("cannot create it", "serve")
    team.limit_pods(2)
    (pod,) = team.pods("serve", 1)
    said = team.why(f"team/{pod['name']}: it waits for the scheduling gate", f"{kind.lower()}.apps/serve")
    assert f"Pods of {kind} serve, waiting: {pod['name']}\n" in said and "neighbour" not in said
    if kind == "DaemonSet":
        patch, says = {"template": {"spec": {"nodeSelector": {HOST: "none"}}}}, "no node is eligible"
    else:
        patch, says = {"replicas": 0}, "is scaled to 0 replicas"
    team.cluster.api("PATCH", f"{team.path(plural)}/serve", {"spec": patch})
    team.why(says, f"{plural}/serve")
