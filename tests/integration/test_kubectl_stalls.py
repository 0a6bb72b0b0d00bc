"""`kubectl ndp` asks many nodes at once, and a node or tenant that misbehaves costs only itself."""

import contextlib
import copy
import gzip
import json
import re
import subprocess
import threading
import time

import pytest

from support.api.fleet import READY, fleet, linux_only
from support.api.migration import put
from support.api.nvidia_shapes import dra_driver, plain_manifest
from support.sim.node import BIN, GPU, LIMIT_S, eventually

__all__ = ["fleet"]

DRA = "/apis/resource.k8s.io/v1"
XID = {"reason": "Xid48", "gpu": "GPU-0", "index": 0, "blocks": True, "message": "XID 48", "nextStep": "ndp reset 0"}
# The arguments, the exit status, and what the output has once for each node whose report was read.
COMMANDS = {
    "overview": ([], 0, "XID 48"),
    "top": (["top"], 0, "97%"),
    "check": (["check", "ndp", "-n", "gpu"], 1, "XID 48"),
    "observe": (["observe", "-n", "gpu"], 0, "would withhold: XID 48"),
    "move": (["move", "-l", "pool=a", "--to", "dra", "--dry-run"], 1, "in the way: XID 48"),
}


def report(pod, **changes):
    gpus = [{"index": 0, "uuid": "GPU-0", "offered": {GPU: 1}, "pods": [pod], "use": {"loadPercent": 97}}]
    return {"summary": "0 healthy.", "driver": {"open": True}, "gpus": gpus, "conditions": [XID],
            "resources": [{"name": GPU, "capacity": 1, "healthy": 0, "unhealthy": {"Xid48": 1}}],
            "apiChange": {"chosen": "device-plugin", "obstacles": ["XID 48"]}} | changes


def add_broken_node(fleet, name, command="overview"):
    """With a GPU pod, and with ndp's pod or an observer. Returns that pod."""
    fleet.add_node(name, gpus=1, healthy=0, labels={"pool": "a"})
    fleet.add_pod(f"ml/on-{name}", name)
    pod = fleet.add_plugin(name, **report(f"uid-on-{name}", observer=command == "observe"))
    pod["spec"]["containers"][0]["ports"] = [{"name": "http", "containerPort": 9440}]
    if command == "observe":
        pod["spec"]["containers"][0]["name"] = "ndp-observe"
    fleet.api.objects["/version"] = {"gitVersion": "v1.37.2"}
    return pod


def set_report(fleet, node, document):
    fleet.api.objects[f"/api/v1/namespaces/gpu/pods/ndp-{node}:9440/proxy/status.json"] = document


def misbehave(fleet, **answers):
    """Each function answers for the status port of the node with its name."""
    def intercept(request):
        found = re.search(r"/ndp-(\w+):9440/proxy/", request.path)
        if not found or found[1] not in answers:
            return False
        with contextlib.suppress(OSError):
            answers[found[1]](request)
        return True

    fleet.intercept = intercept


def stay_silent(request):
    """Until the client has given up."""
    request.rfile.read(1)
    request.hang_up()


def send_gzip(data):
    packed = gzip.compress(data)
    return lambda request: request.reply(200, packed, Content_Encoding="gzip")


def requests_to(fleet, node):
    return sum(f"/ndp-{node}:9440/" in path for path, _ in fleet.seen)


@pytest.mark.parametrize("command", COMMANDS)
def test_three_bad_nodes_cost_only_themselves(fleet, command):
    for name in ["busy", "huge", "silent", *(f"n{i}" for i in range(97))]:
        add_broken_node(fleet, name, command)
    misbehave(fleet, silent=stay_silent, busy=lambda request: request.reply(503, b"busy", Retry_After="600"),
              huge=send_gzip(b'{"gpus": [' + b"0," * 15_000_000 + b"0]}"))
    arguments, status, of_node = COMMANDS[command]
    shown = fleet.run(*arguments, status=status)
    # The overview stops after ten seconds, which a busy machine can need for 100 nodes.
    assert shown.count(of_node) + shown.count("no time left") == 97
    assert shown.count("its answer has more than 2 MiB") == 1
    assert [requests_to(fleet, name) for name in ("huge", "silent")] == [1, 1] and requests_to(fleet, "busy") <= 3


@pytest.mark.parametrize("command", COMMANDS)
def test_a_slow_node_delays_no_other(fleet, command):
    others = [f"n{i}" for i in range(24)]
    for name in ["a", *others]:
        add_broken_node(fleet, name, command)
    all_asked = threading.Event()

    def intercept(request):
        if all(requests_to(fleet, name) for name in others):
            all_asked.set()
        # Its list of pods has a minute. `check` and `observe` have only one request for each node.
        if re.search(r"resourceVersion=0&.*%3Da$" if command in ("top", "move") else "/ndp-a:9440/", request.path):
            all_asked.wait(LIMIT_S)

    fleet.intercept = intercept
    arguments, status, of_node = COMMANDS[command]
    assert fleet.run(*arguments, status=status).count(of_node) == 25


def test_at_most_20_requests_are_pending(fleet):
    for i in range(30):
        add_broken_node(fleet, f"n{i}")
    fleet.intercept = lambda request: "/pods" in request.path and not go_on.wait(LIMIT_S)
    go_on, shown = threading.Event(), []
    command = threading.Thread(target=lambda: shown.append(fleet.run("top")))
    command.start()
    eventually(lambda: len(fleet.seen) > 20, "20 lists of pods are pending")
    pending = len(fleet.seen) - 1
    go_on.set()
    command.join()
    assert (pending, shown[0].count("97%")) == (20, 30)
    assert len(fleet.seen) == 1 + 30 * 2, "top needs one list and one report for each node"


def test_all_answers_of_a_node_share_ten_seconds(fleet):
    pod = add_broken_node(fleet, "n1")
    fleet.api.put("/api/v1/namespaces/gpu/pods/ndp-new", spec=pod["spec"], status={"phase": "Running"})
    misbehave(fleet, n1=stay_silent, new=stay_silent)
    assert "gets no answer from port 9440" in fleet.run("move", "n1", "--to", "dra", "--dry-run", status=1)
    assert requests_to(fleet, "n1") == 1 and not any("configz" in path for path, _ in fleet.seen)


def test_a_node_that_hangs_up_is_asked_again(fleet):
    add_broken_node(fleet, "n1")
    fleet.intercept = lambda request: "/proxy/" in request.path and requests_to(fleet, "n1") == 1 and request.hang_up()
    assert "XID 48" in fleet.run()


@pytest.mark.parametrize(("body", "said"), [(b"no", "the node refuses"), ({"kind": "Status"}, "the node or the API")])
def test_a_nodes_401_is_not_blamed_on_the_token(fleet, body, said):
    add_broken_node(fleet, "n1")
    misbehave(fleet, n1=lambda request: request.reply(401, body))
    assert f"401 Unauthorized: {said}" in fleet.run()


@pytest.mark.parametrize(("data", "limit"), [
    (json.dumps(report("p", summary="x" * 2**21)), "its answer has more than 2 MiB"),
    (json.dumps(report("p", settings=[0] * 100_000)), "its answer has more than 100000 values"),
    (json.dumps(report("p", conditions=[XID] * 2001)), "its report has more than 2000 conditions"),
], ids=["size", "values", "conditions"])
@pytest.mark.parametrize("command", COMMANDS)
def test_a_report_past_a_limit_gets_one_line(fleet, command, data, limit):
    add_broken_node(fleet, "n1", command)
    fleet.add_node("n1", gpus=1, healthy=1, labels={"pool": "a"})
    misbehave(fleet, n1=lambda request: request.reply(200, data.encode()))
    arguments, status, _ = COMMANDS[command]
    (line,) = [line for line in fleet.run(*arguments, status=status).splitlines() if limit in line]
    assert "n1" in line


@pytest.mark.parametrize("kind", ["MIG", "shares"])
def test_the_largest_honest_node_is_within_the_limits(fleet, node, kind):
    node.up("hgx-16")
    for gpu in range(16 if kind == "MIG" else 0):
        node.partition(gpu, ",".join(["1g.10gb"] * 7))
    replicas, devices = (8, 16 * 7 * 8) if kind == "MIG" else (250, 16 * 250)
    node.start_kubelet()
    plugin = node.start_plugin(f"--mig-strategy={'single' if kind == 'MIG' else 'none'}", config={
        "health": {"recovery": {"holdOff": "1h"}},
        "sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": replicas}]}}})
    node.wait_for(allocatable=devices)
    node.await_events()
    for gpu in range(16):
        for xid in 48, 74, 95:
            node.xid(gpu, xid)
    node.wait_for(allocatable=0)
    eventually(lambda: len(plugin.status()["conditions"]) >= 48, "all faults are reported", pause=0.2)
    add_broken_node(fleet, "n1")
    fleet.add_node("n1", gpus=devices, healthy=0)
    status = plugin.status()
    # Each of 250 pods has a share of each GPU. To allocate them would take minutes.
    for each in *status["gpus"], *status["conditions"]:
        each["pods"] = [f"{i:036}" for i in range(250)]
    set_report(fleet, "n1", status)
    shown = fleet.nodes()["n1"]
    assert (shown["reported"], shown["broken"]) == (True, devices) and "XID" in shown["why"]


def test_top_asks_only_the_nodes_of_a_namespace(fleet):
    for i in range(101):
        add_broken_node(fleet, f"n{i}")
    fleet.add_pod("team/p", "n7")
    set_report(fleet, "n7", report("uid-p"))
    listed = {"items": [fleet.api.objects["/api/v1/namespaces/team/pods/p"]]}
    fleet.intercept = lambda request: "/namespaces/team/" in request.path and request.reply(200, listed)
    assert re.search(r"team/p +n7 .*97%", fleet.run("top", "-n", "team")) and len(fleet.seen) == 4
    # Without that list, it asks all nodes.
    fleet.intercept = lambda request: "/namespaces/team/" in request.path and request.reply(403, {})
    assert re.search(r"team/p +n7 .*97%", fleet.run("top", "-n", "team"))


def test_move_prints_its_checks_in_order(fleet):
    names = [f"n{i}" for i in range(30)]
    for name in names:
        add_broken_node(fleet, name)
    last_is_read = threading.Event()

    def intercept(request):
        if "/n29/proxy/configz" in request.path:
            last_is_read.set()
        if request.path.endswith("resourceVersion=0&fieldSelector=spec.nodeName%3Dn0"):
            last_is_read.wait(LIMIT_S)

    fleet.intercept = intercept
    arguments = "move", *names, "--to", "dra", "--dry-run"
    assert re.findall(r"(\w+): in the way: XID", fleet.run(*arguments, status=1)) == names
    fleet.intercept = lambda r: r.path.endswith("pods?fieldSelector=spec.nodeName%3Dn2") and r.reply(403, {})
    shown = fleet.run(*arguments, status=1)
    assert re.findall(r"(\w+): in the way: XID", shown) == ["n0", "n1"] and "n2: cannot read the pods: 403" in shown


def test_move_prints_a_check_while_later_nodes_are_pending(fleet):
    for name in "n0", "n1":
        add_broken_node(fleet, name)
    first_is_printed, in_time = threading.Event(), []
    fleet.intercept = lambda r: r.path.endswith("/nodes/n1/proxy/configz") and in_time.append(first_is_printed.wait(4))
    with subprocess.Popen([BIN / "kubectl-ndp", "move", "n0", "n1", "--to", "dra", "--dry-run"], env=fleet.env,
                          stdout=subprocess.PIPE, text=True) as move:
        first = move.stdout.readline()
        first_is_printed.set()
        rest = move.stdout.read()
    assert first.startswith("n0: ") and "n1: in the way: XID" in rest and all(in_time)


@pytest.mark.long
def test_a_pager_that_blocks_move_costs_no_node_its_report(fleet):
    names = [f"n{i}" for i in range(5)]
    for name in names:
        add_broken_node(fleet, name)
    set_report(fleet, "n0", report("p", apiChange={"chosen": "device-plugin", "obstacles": ["x" * 1000] * 200}))
    is_blocked = threading.Event()
    fleet.intercept = lambda request: re.search(r"/ndp-n[1-9]:9440/", request.path) and not is_blocked.wait(LIMIT_S)
    with subprocess.Popen([BIN / "kubectl-ndp", "move", *names, "--to", "dra", "--dry-run"], env=fleet.env,
                          stdout=subprocess.PIPE, text=True) as move:
        move.stdout.readline()
        is_blocked.set()
        time.sleep(11)  # longer than a node may take
        shown = move.stdout.read()
    assert re.findall(r"(\w+): in the way: XID", shown) == names[1:]
    assert sum("/configz" in path for path, _ in fleet.seen) == len(names)


@linux_only
@pytest.mark.long
def test_a_slow_login_costs_no_node_its_report(fleet):
    for i in range(5):
        add_broken_node(fleet, f"n{i}")
    version, token = "client.authentication.k8s.io/v1beta1", fleet.folder / "token"
    credential = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "%s"}})
    login = f"printf x >>~/token; read -r t <~/token; [ $t = x ] || /bin/sleep 11; printf '{credential}' $t"
    fleet.use_tls({"exec": {"apiVersion": version, "command": "/bin/sh", "args": ["-c", login]}})

    # The token expires for n0's report, and the other reports arrive during the second login.
    def intercept(request):
        if "/proxy/" not in request.path or request.headers["Authorization"] != "Bearer x":
            return False
        if "/ndp-n0:" not in request.path:
            eventually(lambda: token.read_text() == "xx", "the second login has begun")
            return False
        eventually(lambda: all(requests_to(fleet, f"n{i}") for i in range(5)), "all reports are requested")
        return request.reply(401, {"kind": "Status"})

    fleet.intercept = intercept
    assert fleet.run("top").count("97%") == 5


def test_a_check_of_move_lists_all_claims_only_if_a_pod_may_wait_for_one(fleet):
    for name in "n1", "n2":
        add_broken_node(fleet, name)
        set_report(fleet, name, report("p", apiChange={"chosen": "dra", "takesClaims": True}))
    fleet.api.put(f"{DRA}/namespaces/ml/resourceclaims/c", status={
        "reservedFor": [{"uid": "uid-late"}],
        "allocation": {"devices": {"results": [{"driver": "gpu.nvidia.com", "pool": "n1"}]}}})
    arguments = "move", "n1", "n2", "--to", "device-plugin", "--dry-run"
    assert "warning" not in fleet.run(*arguments)
    assert [path for path, _ in fleet.seen if "claims" in path] == [f"{DRA}/resourceclaims?limit=1"]
    fleet.add_pod("ml/late", "n1", gpus=0, phase="Pending", startTime="2020-01-01T00:00:00Z")
    shown = fleet.run(*arguments)
    assert re.search(r"n1: warning: .* ml/late\nn1: can move .*\nn2: lost: .*\nn2: can move", shown), shown


def test_check_names_the_pod_in_an_obstacle(fleet):
    uid = "0123abcd-0000-4000-8000-0123456789ab"
    add_broken_node(fleet, "n1")
    fleet.api.objects["/api/v1/namespaces/ml/pods/on-n1"]["metadata"]["uid"] = uid
    set_report(fleet, "n1", report(uid, conditions=[XID | {"message": f"waits for pod {uid}"}]))
    assert "waits for pod ml/on-n1\n" in fleet.run("check", "ndp", "-n", "gpu", status=1)
    fleet.intercept = lambda request: request.path.startswith("/api/v1/pods") and request.reply(403, {})
    assert f"waits for pod {uid}\n" in fleet.run("check", "ndp", "-n", "gpu", status=1)


def test_the_pod_with_the_kubelets_directory_wins_over_an_imitation(fleet):
    real = add_broken_node(fleet, "n1")
    forged = fleet.add_plugin("n1", "alice", **report("p", conditions=[XID | {"nextStep": "run my script"}]))
    forged["spec"] = copy.deepcopy(real["spec"]) | {"volumes": [{"hostPath": {"path": "/scratch/device-plugins"}}]}
    fleet.api.objects = dict(sorted(fleet.api.objects.items()))
    assert "kubectl ndp node n1 reset 0" in fleet.run()
    # Alone, it may be ndp on a node with another kubelet directory.
    fleet.api.delete("/api/v1/namespaces/gpu/pods/ndp-n1")
    assert "run my script" in fleet.run()


@pytest.mark.parametrize("status", [
    {"containerStatuses": [{"name": "c; sudo x #", "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                            "lastState": {"terminated": {"exitCode": 1, "reason": "Error"}}}]},
    {"phase": "Pending", "initContainerStatuses": [{"name": "c; sudo x #", "state": {"running": {}}}]},
], ids=["container", "init container"])
def test_a_name_that_a_kubelet_chooses_is_checked_for_a_command(fleet, status):
    add_broken_node(fleet, "n1")
    fleet.add_pod("ml/p", "n1", **status)
    step = fleet.run("why", "ml/p").rpartition("Next step:")[2]
    assert "kubectl logs -n ml p -c INVALID-NAME" in step and "sudo" not in step


def test_a_name_that_a_kubelet_chooses_is_checked_for_a_url(fleet):
    fleet.add_pod("ml/p", gpus=0, phase="Pending", resourceClaimStatuses=[{"name": "gpu", "resourceClaimName": ".."}])
    fleet.api.objects["/api/v1/namespaces/ml/pods/p"]["spec"]["resourceClaims"] = [{"name": "gpu"}]
    fleet.run("why", "ml/p")
    assert [path for path, _ in fleet.seen if "/resourceclaims/" in path] == [
        f"{DRA}/namespaces/ml/resourceclaims/INVALID-NAME"]


def test_a_list_that_is_too_long_for_node_has_a_hint(fleet):
    items = [{"metadata": {"name": f"p{i}"}, "spec": {"containers": [{"args": ["x" * 2**20]}]}} for i in range(33)]
    fleet.intercept = send_gzip(json.dumps({"items": items}).encode())
    assert "more than 32 MiB; name ndp's namespace with -n" in fleet.run("node", "n1", "status", status=1)


@pytest.mark.parametrize("made", [plain_manifest, dra_driver])
@pytest.mark.parametrize(("wanted", "ready", "cautions"), [(1, 0, True), (2, 1, False), (0, 0, False)])
def test_migrate_cautions_against_a_daemonset_without_a_ready_pod(fleet, made, wanted, ready, cautions):
    fleet.api.put("/api/v1/nodes/n1", status={"conditions": READY, "nodeInfo": {"kubeletVersion": "v1.37.2"}})
    fleet.api.put(f"{DRA}/resourceslices/s", spec={"driver": "gpu.nvidia.com", "nodeName": "n1"})
    put(fleet, made(), "alice", wanted)
    name = made()["metadata"]["name"]
    fleet.api.objects[f"/apis/apps/v1/namespaces/alice/daemonsets/{name}"]["status"]["numberReady"] = ready
    shown = fleet.run("migrate")
    assert (f"caution: The DaemonSet alice/{name} has no ready pod. A tenant can imitate" in shown) == cautions
    assert shown.count("tenant") == 2 * cautions, "the values file has it too"
