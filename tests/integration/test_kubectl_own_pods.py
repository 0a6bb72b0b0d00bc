"""`kubectl ndp` names the cause if a pod of ndp is not created, does not start or cannot be reached."""

import time

import pytest

from support.api.fleet import READY, fleet
from support.api.migration import report

__all__ = ["fleet"]

GPU_NAMESPACE = "/api/v1/namespaces/gpu"
PORTS = [{"name": "http", "containerPort": 9440}]
OBSERVER = {"nodeName": "n1", "containers": [{"name": "ndp-observe", "ports": PORTS}]}
OBSERVE, CHECK = "observe -n gpu", "check ndp -n gpu"


def said(fleet, command, status=None):
    return " ".join(fleet.run(*command.split(), status=int(command == CHECK) if status is None else status).split())


def waiting(reason, message="", phase="Pending", kind="containerStatuses", **more):
    return {"phase": phase, kind: [{"name": "c", "state": {"waiting": {"reason": reason, "message": message}}, **more}]}


def add_event(fleet, reason, message):
    fleet.api.put(f"{GPU_NAMESPACE}/events/one", reason=reason, message=message, involvedObject={"name": "ndp-observe"},
                  lastTimestamp="2026-12-01T09:12:40Z")


def add_unschedulable(fleet, name, spec):
    terms = {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "values": ["n1"]}]}]}
    fleet.api.put(f"{GPU_NAMESPACE}/pods/{name}", spec=spec | {
        "nodeName": "", "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}},
    }, status={"phase": "Pending",
               "conditions": [{"type": "PodScheduled", "status": "False", "message": "Too many pods"}]})


@pytest.fixture
def plugin(fleet):
    """The spec of a pod that serves."""
    fleet.add_node("n1", 1, 1)
    spec = fleet.add_plugin("n1", **report(1))["spec"]
    spec["containers"][0]["ports"] = PORTS
    return spec


@pytest.mark.parametrize(("status", "cause"), [
    (waiting("ImagePullBackOff"), "its image cannot be pulled"),
    (waiting("InvalidImageName", kind="initContainerStatuses"), "its image cannot be pulled"),
    (waiting("CreateContainerError", "hook failed\x1b[2J"), 'its container cannot be created: "hook failed'),
    (waiting("CrashLoopBackOff", phase="Running", lastState={"terminated": {"message": "starting\nunknown key\n"}}),
     'it exits with "unknown key"'),
    (waiting("CrashLoopBackOff", phase="Running", lastState={"terminated": {"reason": "OOMKilled"}}), "OOMKilled"),
    (waiting("ContainerCreating"), "no runtime for nvidia"),
])
def test_a_pod_that_does_not_start(fleet, plugin, status, cause):
    add_event(fleet, "FailedCreatePodSandBox", "no runtime for nvidia")
    fleet.api.put(f"{GPU_NAMESPACE}/pods/new", spec=plugin, status=status)
    fleet.api.put(f"{GPU_NAMESPACE}/pods/observer", spec=OBSERVER, status=status)
    for command, pod in {"": "new", CHECK: "new", OBSERVE: "observer"}.items():
        text = said(fleet, command)
        assert cause in text and f"kubectl ndp why gpu/{pod}" in text and "\x1b" not in text
    fleet.api.delete(f"{GPU_NAMESPACE}/pods/ndp-n1")
    fleet.add_node("n1", 1, 0)
    assert said(fleet, "").count(cause) == 1


def test_a_pod_that_is_only_starting_is_no_problem(fleet, plugin):
    add_event(fleet, "Pulling", "")
    fleet.api.put(f"{GPU_NAMESPACE}/pods/new", spec=plugin, status=waiting("ContainerCreating"))
    assert fleet.nodes()["n1"]["why"] == ""


def runs_after(reason, code, started=0, ended=0):
    """Makes the status of a container whose last run started and ended this many minutes before the test."""
    def status():
        times = {key: time.strftime("%FT%TZ", time.gmtime(time.time() - 60 * minutes))
                 for key, minutes in [("startedAt", started), ("finishedAt", ended)]}
        return {"state": {"running": {}}, "lastState": {"terminated": {"reason": reason, "exitCode": code} | times}}

    return status


@pytest.mark.parametrize(("init", "failure"), [
    (lambda: {"state": {"running": {}}}, None),
    (runs_after("Completed", 0), None),
    (runs_after("Unknown", 255), None),
    (runs_after("Error", 1, started=30, ended=3), None),  # the reboot came while it waited
    (runs_after("Error", 143, started=40, ended=40), None),  # it has run ever since
    (runs_after("OOMKilled", 137, started=90, ended=90), None),
    (runs_after("OOMKilled", 137, started=30), "wait-for-operator: OOMKilled"),
    (runs_after("Error", 2), "wait-for-operator: Error, exit code 2"),
    (lambda: {"state": {"terminated": {"exitCode": 1, "message": "bad flag"}}}, "bad flag")])
def test_the_wait_for_the_operator_after_a_reboot(fleet, plugin, init, failure):
    """Meanwhile, the plugin's container still shows how the reboot terminated it."""
    fleet.api.delete(f"{GPU_NAMESPACE}/pods/ndp-n1")
    fleet.add_node("n1", 1, 0)
    fleet.api.put(f"{GPU_NAMESPACE}/pods/new", spec=plugin, status={
        "phase": "Pending", "initContainerStatuses": [{"name": "wait-for-operator"} | init()],
        "containerStatuses": [{"name": "nvidia-device-plugin-ctr", "state": {
            "terminated": {"exitCode": 137, "reason": "Error", "message": "last words"}}}]})
    for command in "", CHECK, "why gpu/new":
        text = said(fleet, command)
        assert ("it waits until the GPU Operator" in text) == (not failure)
        if failure:
            assert failure.replace(": ", ": restarted after ") in text or failure in text
        else:
            assert "last words" not in text and "exits" not in text
    step = "kubectl logs -n gpu new -c wait-for" if failure else "kubectl get pods -A --field-selector spec.nodeName=n1"
    assert step in text.split("Next step:")[1]


def test_a_stuck_rollout_is_found_in_a_large_fleet(fleet, plugin):
    for i in range(25):
        fleet.add_node(f"a{i}", 1, 1)
    fleet.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp", spec={"template": {"spec": plugin}},
                  status={"desiredNumberScheduled": 26})
    fleet.api.put(f"{GPU_NAMESPACE}/pods/new", spec=plugin, status=waiting("ErrImagePull"))
    fleet.intercept = lambda request: "pod-template-generation" in request.path and request.reply(200, {"items": []})
    assert "the pod new does not start" in fleet.nodes()["n1"]["why"]


def test_a_pod_that_is_refused_or_not_scheduled(fleet):
    fleet.add_node("n1", labels={"nvidia.com/ndp.observe": "true"})
    add_event(fleet, "FailedCreate", "unable to validate against any security context constraint")
    for command in OBSERVE, CHECK:
        assert "security context constraint" in said(fleet, command, status=1)
    add_unschedulable(fleet, "observer", OBSERVER)
    assert 'n1: the observer does not start: it cannot be scheduled: "Too many pods"' in said(fleet, OBSERVE)


@pytest.mark.parametrize("other_nodes", [0, 25])
def test_the_overview_names_a_new_pod_that_is_refused_or_not_scheduled(fleet, plugin, other_nodes):
    def roll_out(**status):
        fleet.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp", spec={"template": {"spec": plugin}},
                      status={"desiredNumberScheduled": 1, "numberReady": 1} | status)

    for i in range(other_nodes):
        fleet.add_node(f"a{i}", 1, 1)
    add_event(fleet, "FailedCreate", "violates PodSecurity")
    roll_out(updatedNumberScheduled=1)
    assert "PodSecurity" not in said(fleet, "")
    roll_out(updatedNumberScheduled=0)
    assert 'the DaemonSet cannot create pods: "violates PodSecurity"' in said(fleet, "")
    add_unschedulable(fleet, "new", plugin)
    assert fleet.nodes()["n1"]["why"].startswith('the pod new does not start: it cannot be scheduled: "Too many pods"')


@pytest.mark.parametrize("other_nodes", [0, 25])
@pytest.mark.parametrize("scene", ["full", "has room", "old pod terminates"])
def test_on_a_full_node_the_step_is_to_delete_the_old_pod(fleet, plugin, other_nodes, scene):
    for i in range(other_nodes):
        fleet.add_node(f"a{i}", 1, 1)
    fleet.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp", spec={"template": {"spec": plugin}},
                  status={"desiredNumberScheduled": 1, "numberReady": 1, "updatedNumberScheduled": 1})
    if scene != "has room":
        fleet.add_node("n1", 1, 1, {"nvidia.com/ndp.full": "uid"})
    assert "full" not in said(fleet, "") + said(fleet, "why gpu/ndp-n1")
    fleet.api.objects["/apis/apps/v1/namespaces/gpu/daemonsets/ndp"]["status"]["updatedNumberScheduled"] = 0
    add_unschedulable(fleet, "new", plugin)
    if scene == "old pod terminates":
        fleet.api.objects[f"{GPU_NAMESPACE}/pods/ndp-n1"]["metadata"]["deletionTimestamp"] = "2026-12-01T09:12:40Z"
    for text in fleet.nodes()["n1"]["why"], said(fleet, "why gpu/new"):
        for words in "the node n1 is full", "kubectl delete pod -n gpu ndp-n1":
            assert (words in text) == (scene == "full"), text


NO_POD, DEPLOY = "no device plugin runs in a pod on the node; ", "nvidia.com/gpu.deploy.device-plugin"
SERVICE, NEEDS = "ndp.service also needs such a pod to show its status", "the DaemonSet gpu/ndp needs "
MORE = "; more DaemonSets are not shown"


@pytest.fixture
def skipped(fleet, plugin):
    """The node `new`, which has no pod of a DaemonSet with a selector and one toleration."""
    fleet.api.objects["/api/v1/nodes/n1"]["metadata"]["labels"][DEPLOY] = "true"
    fleet.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp", status={}, spec={"template": {"spec": plugin | {
        "nodeSelector": {DEPLOY: "true"}, "tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists"}]}}})
    fleet.add_node("new", 1, 0, {DEPLOY: "true"})
    return fleet.api.objects["/api/v1/nodes/new"]


@pytest.mark.parametrize(("label", "taints", "cause"), [
    ("true", [], SERVICE),
    ("true", ["nvidia.com/gpu:NoSchedule", "spot:PreferNoSchedule", "node.kubernetes.io/unschedulable:NoSchedule"],
     SERVICE),
    ("true", ["nvidia.com/gpu:NoSchedule", "pool:NoSchedule"], NEEDS + "a toleration of the taint pool:NoSchedule"),
    ("true", ["node.kubernetes.io/out-of-service:NoExecute"],
     NEEDS + "a toleration of the taint node.kubernetes.io/out-of-service:NoExecute"),
    ("paused-for-driver-upgrade", [], f"{NEEDS}the node labels {DEPLOY}=true"),
    ("false", ["pool:NoExecute"], f"{NEEDS}the node labels {DEPLOY}=true and a toleration of the taint pool:NoExecute"),
])
def test_the_overview_names_what_keeps_the_daemonset_off_a_node(fleet, skipped, label, taints, cause):
    skipped["metadata"]["labels"][DEPLOY] = label
    skipped["spec"] = {"taints": [dict(zip(("key", "effect"), each.split(":"), strict=True)) for each in taints]}
    assert {name: node["why"] for name, node in fleet.nodes().items()} == {"new": NO_POD + cause, "n1": ""}
    fleet.add_pod("ml/p", "new")
    assert NO_POD + SERVICE in said(fleet, "why ml/p")


def test_an_administrators_taint_is_named_even_with_the_prefix_of_kubernetes(fleet, skipped):
    skipped["spec"] = {"taints": [{"key": f"node.kubernetes.io/{key}", "effect": "NoSchedule"}
                                  for key in ("memory-pressure", "gpu")]}
    assert fleet.nodes()["new"]["why"].endswith(f"{NEEDS}a toleration of the taint node.kubernetes.io/gpu:NoSchedule")


def test_the_needs_of_many_daemonsets_are_cut_visibly(fleet, skipped, plugin):
    for number in range(30):
        fleet.api.put(f"/apis/apps/v1/namespaces/tenant/daemonsets/ndp{number}", status={},
                      spec={"template": {"spec": plugin | {"nodeSelector": {"team": "x" * 63}}}})
    why = fleet.nodes()["new"]["why"]
    assert 0 < why.count("the DaemonSet tenant/") < 10
    assert why.endswith(MORE) and why.count(MORE) == 1


@pytest.mark.parametrize("fault", ["XID 79", "XID 79, " * 200 + "XID 48"], ids=["short", "long"])
def test_the_last_fault_of_a_node_does_not_hide_the_taint(fleet, skipped, fault):
    skipped["spec"] = {"taints": [{"key": "repair", "effect": "NoExecute"}]}
    skipped["status"]["conditions"] = [*READY, {"type": "GPUHealthy", "status": "False", "message": fault}]
    assert fleet.nodes()["new"]["why"] == f"{fault}; {NEEDS}a toleration of the taint repair:NoExecute"


@pytest.mark.parametrize("refused", ["/daemonsets", "/nodes?limit=500&labelSelector"])
def test_a_list_that_cannot_be_read_blames_no_selector(fleet, skipped, refused):
    skipped["metadata"]["labels"][DEPLOY] = "false"
    fleet.intercept = lambda request: refused in request.path and request.reply(403, {})
    assert fleet.nodes()["new"]["why"] == NO_POD + SERVICE


def test_a_node_that_works_without_a_pod_needs_nothing_and_costs_no_request(fleet, skipped):
    """The systemd service serves it."""
    skipped["spec"] = {"taints": [{"key": "pool", "effect": "NoSchedule"}]}
    skipped["status"]["allocatable"] = skipped["status"]["capacity"]
    assert fleet.nodes()["new"]["why"] == ""
    assert sum(path.startswith("/api/v1/nodes?") for path, _ in fleet.seen) == 1


@pytest.mark.parametrize(("code", "message", "is_firewall", "commands"), [
    (0, "", True, [OBSERVE]),  # each command waits for five seconds
    (503, "dial tcp 192.0.2.7:9440: connect: no route to host", True, [OBSERVE, CHECK, "top", ""]),
    (403, "cannot get resource pods/proxy", False, [OBSERVE, CHECK, "top"]),
])
@pytest.mark.usefixtures("plugin")
def test_a_port_that_cannot_be_reached(fleet, code, message, is_firewall, commands):
    fleet.add_pod("ml/train", "n1")
    fleet.api.put(f"{GPU_NAMESPACE}/pods/observer", spec=OBSERVER, status={"phase": "Running", "conditions": READY})
    fleet.intercept = lambda request: "/proxy/" in request.path and (
        not code or request.reply(code, {"message": message}))
    for command in commands:
        text = said(fleet, command)
        assert ("port 9440" in text and "firewall" in text) == is_firewall and str(fleet.api.port) not in text
        assert is_firewall or message in text
