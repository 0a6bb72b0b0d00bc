"""`kubectl ndp move` against a fake API server, whose nodes follow their label at once."""

import json
import os
import pty
import signal
import subprocess

import pytest
import yaml

from support.api.fleet import Fleet
from support.api.server import Refused
from support.manual import sample
from support.sim.claims import prepared
from support.sim.dra import Dra
from support.sim.mig_layouts import until_condition
from support.sim.node import BIN, GPU, LIMIT_S, eventually

DRA = "/apis/resource.k8s.io/v1"
LABEL, RECORD = "nvidia.com/ndp.api", "nvidia.com/ndp.move"


class Moving(Fleet):
    def __init__(self, folder, with_kubectl=False):
        super().__init__(folder, with_kubectl)
        self.stuck = set()  # nodes whose plugin does not see the label
        self.patches = []
        self.after_patch = lambda: None
        self.api.objects["/version"] = {"gitVersion": "v1.37.2"}
        self.api.put(f"{DRA}/deviceclasses/gpu.ndp.nvidia.com",
                     spec={"extendedResourceName": GPU, "selectors": [{"cel": {"expression": "gpu.nvidia.com"}}]})
        self.plain_answer, self.api.answer = self.api.answer, self.answer

    def answer(self, method, path, query, body):
        if path.endswith("/priorityclasses"):
            return {"items": [{"metadata": {"name": "system-node-critical"}}]}
        answer = self.plain_answer(method, path, query, body)
        if "labelSelector" in query:
            key, _, value = query["labelSelector"].partition("=")
            answer["items"] = [each for each in answer["items"]
                               if key in each["metadata"]["labels"] and value in ("", each["metadata"]["labels"][key])]
        if method == "PATCH":
            if "spec" in body:
                self.set_cordon(answer["metadata"]["name"], body["spec"]["unschedulable"], query.get("fieldManager"))
            self.patches.append((answer["metadata"]["name"], body))
            self.follow(answer["metadata"]["name"])
            self.after_patch()
        return answer

    def node(self, name):
        return self.api.objects[f"/api/v1/nodes/{name}"]

    def status(self, name):
        return self.api.objects[f"/api/v1/namespaces/gpu/pods/ndp-{name}:9440/proxy/status.json"]

    def set_cordon(self, name, cordoned, manager):
        self.node(name)["spec"] = {"unschedulable": True} if cordoned else {}
        fields = {"f:spec": {"f:unschedulable": {}}} if cordoned else {}
        self.node(name)["metadata"]["managedFields"] = [{"manager": manager, "fieldsV1": fields}]

    def add_claim(self, name, node):
        """For the pod with this name."""
        self.api.put(f"{DRA}/namespaces/ml/resourceclaims/{name}", status={
            "reservedFor": [{"uid": f"uid-{name}"}],
            "allocation": {"devices": {"results": [{"driver": "gpu.nvidia.com", "pool": node}]}}})

    def interrupt(self, name, *args):
        """Starts a move, and ends it when the node has its new label."""
        self.stuck.add(name)
        with self.start(*args) as process:
            until_said(process, "waiting for the plugin to see the label")
            process.send_signal(signal.SIGINT)
            said = process.stdout.read()
        assert process.returncode == 130
        self.stuck.clear()
        self.follow(name)
        return said

    def add(self, name, cordoned=False, obstacles=(), **labels):
        self.add_node(name, labels=labels)
        self.node(name)["spec"] = {"unschedulable": True} if cordoned else {}
        self.node(name)["metadata"]["annotations"] = {}
        self.node(name)["status"]["nodeInfo"] = {"kubeletVersion": "v1.37.2"}
        self.add_plugin(name, summary="fine", gpus=[], conditions=[],
                        apiChange={"resources": [GPU], "obstacles": list(obstacles)})
        self.follow(name)

    def follow(self, name):
        if name in self.stuck:
            return
        label = self.node(name)["metadata"]["labels"].get(LABEL, "")
        change = self.status(name)["apiChange"]
        takes_claims = label == "dra" or (label == "leaving-dra" and change["takesClaims"])
        change.update(label=label, chosen="dra" if label == "dra" else "device-plugin", takesClaims=takes_claims)
        self.node(name)["status"]["allocatable"] = {GPU: "0" if takes_claims else "8"}
        self.api.objects.pop(f"{DRA}/resourceslices/{name}", None)
        if label == "dra":
            self.api.put(f"{DRA}/resourceslices/{name}", spec={"nodeName": name})

    def state(self, name):
        """The label, the cordon and the record of the move."""
        node = self.node(name)
        return (node["metadata"]["labels"].get(LABEL), node["spec"].get("unschedulable", False),
                json.loads(node["metadata"]["annotations"].get(RECORD, "null")))

    def start(self, *args, **more):
        return subprocess.Popen([BIN / "kubectl-ndp", "move", *args], env=self.env, text=True, stdout=subprocess.PIPE,
                                stderr=subprocess.STDOUT, **{"stdin": subprocess.DEVNULL} | more)


@pytest.fixture
def fleet(tmp_path, request):
    fleet = Moving(tmp_path, getattr(request, "param", False))
    yield fleet
    fleet.api.stop()


def until_said(process, words):
    assert any(words in line for line in process.stdout), words


@pytest.mark.parametrize("fleet", [False, True], ids=["alone", "through kubectl"], indirect=True)
def test_the_selected_nodes_move_one_at_a_time_and_keep_an_earlier_cordon(fleet):
    fleet.add("n1", pool="a")
    fleet.add("n2", cordoned=True, pool="a")
    fleet.add("other", pool="b")
    fleet.api.put("/api/v1/nodes/no-gpu", labels={"pool": "a"})
    said = fleet.run("move", "-l", "pool=a", "--to", "dra")
    assert "n1: cordoning" in said and "n2: cordoning" not in said and said.endswith("n2: uses DRA\n")
    assert [name for name, _ in fleet.patches] == ["n1"] * 4 + ["n2"] * 2
    first = fleet.patches[0][1]
    assert first["spec"] == {"unschedulable": True} and json.loads(first["metadata"]["annotations"][RECORD])["uncordon"]
    assert [fleet.state(name) for name in ["n1", "n2", "other"]] == [
        ("dra", False, None), ("dra", True, None), (None, False, None)]
    fleet.patches.clear()
    assert fleet.run("move", "node/n1", "n1", "--to=dra") == "n1: uses DRA already\n" and not fleet.patches
    fleet.run("move", "n2", "--to", "device-plugin")
    assert fleet.state("n2") == ("device-plugin", True, None) and not any("spec" in body for _, body in fleet.patches)


def test_wrong_arguments_change_nothing(fleet):
    fleet.add("n1")
    for args, status, words in [
        ("n1", 2, "needs --to dra or --to device-plugin"),
        ("n1 --to both", 2, "both"),
        ("--to dra", 2, "either the names of nodes or -l"),
        ("n1 -l a=b --to dra", 2, "either the names of nodes or -l"),
        ("pod/n1 --to dra", 2, '"pod/n1" is not the name of a node'),
        ("n1 --to dra --timeout soon", 2, "--timeout"),
        ("n1 --to dra --timeout 0", 2, "more than 0"),
        ("n1 --to dra -o json", 2, "-o is only for"),
        ("n1 n9 --to dra", 1, "cannot read the node n9"),
        ("-l pool=z --to dra", 1, 'no GPU node matches "pool=z"'),
    ]:
        assert words in fleet.run("move", *args.split(), status=status), args
    assert not fleet.patches


def test_a_dry_run_names_obstacles_losses_and_pods(fleet):
    fleet.add("n1")
    fleet.add("n2", obstacles=["mps \x1b[2J"])
    fleet.add("old")
    del fleet.status("old")["apiChange"]
    fleet.node("old")["status"]["nodeInfo"]["kubeletVersion"] = "v1.35.1"
    fleet.add_pod("ml/train", "n1", startTime="then")
    fleet.status("n1")["gpus"] = [{"index": 0, "numaNode": 0}]
    fleet.api.objects["/api/v1/nodes/n1/proxy/configz"] = {"kubeletconfig": {"topologyManagerPolicy": "restricted"}}
    node_name, lost, warning, can = fleet.run("move", "n1", "--to", "dra", "--dry-run").splitlines()
    assert node_name.startswith("n1: lost: nodeName: ") and f"node{node_name[2:]}" in sample("docs/dra.md", "--dry-run")
    assert "n1: lost: NUMA alignment" in lost and warning.endswith("reboot of the node: ml/train")
    assert can == "n1: can move to DRA"
    mps, _, kubelet, plugin = fleet.run("move", "n2", "old", "--to", "dra", "--dry-run", status=1).splitlines()
    assert mps == r"n2: in the way: mps \x1b[2J" and "kubelet is v1.35.1" in kubelet and "dra.enabled" in plugin
    assert fleet.run("move", "old", "--to", "device-plugin") == "old: uses the device plugin already\n"
    assert not fleet.patches


def test_it_waits_only_for_pods_that_are_nominated_for_its_node(fleet):
    fleet.add("n1")
    fleet.add("n2")
    fleet.add_pod("ml/urgent", phase="Pending", nominatedNodeName="n1")
    assert fleet.run("move", "n2", "--to", "dra").endswith("n2: uses DRA\n")
    with fleet.start("n1", "--to", "dra") as process:
        until_said(process, "for pods that are about to start: ml/urgent")
        assert fleet.state("n1")[:2] == (None, False)
        fleet.api.delete("/api/v1/namespaces/ml/pods/urgent")
        assert process.stdout.read().endswith("n1: uses DRA\n")


def test_it_stops_at_the_first_failure(fleet):
    for name in "n1", "n2", "n3":
        fleet.add(name, obstacles=["no CDI"] * (name == "n2"))
    said = fleet.run("move", "n1", "n2", "n3", "--to", "dra", status=1)
    assert said.index("n2: in the way: no CDI") < said.index("n1: cordoning")
    assert "n2: not moved" in said and "Not begun: n3" in said
    assert {name for name, _ in fleet.patches} == {"n1"}


def test_a_user_without_the_right_is_told_so(fleet):
    fleet.add("n1")

    def answer(method, path, *more):
        if method == "PATCH":
            raise Refused(403, "cannot patch nodes")
        return fleet.answer(method, path, *more)

    fleet.api.answer = answer
    said = fleet.run("move", "n1", "--to", "dra", status=1)
    assert "cannot patch nodes" in said and "still cordoned" not in said


@pytest.mark.parametrize("then", ["dra", "device-plugin"])
def test_after_an_interrupt_the_move_is_finished_or_undone(fleet, then):
    fleet.add("n1")
    assert "is still cordoned. The same command finishes the move" in fleet.interrupt("n1", "n1", "--to", "dra")
    assert fleet.state("n1") == ("dra", True, {"to": "dra", "uncordon": True})
    fleet.run("move", "n1", "--to", then)
    assert fleet.state("n1") == (then, False, None)


def test_a_selector_finds_the_node_whose_label_the_move_has_changed(fleet):
    fleet.add("n1", **{LABEL: "dra"})
    fleet.add("n2", **{LABEL: "device-plugin"})
    command = "-l", f"{LABEL}=dra", "--to", "device-plugin"
    assert "`kubectl ndp move n1 --to dra` undoes it" in fleet.interrupt("n1", *command)
    assert "n2" not in fleet.run("move", *command) and fleet.state("n1") == ("device-plugin", False, None)


def test_a_selector_finds_a_node_whose_gpus_are_only_in_slices(fleet):
    fleet.add("n1", pool="a", **{LABEL: "dra"})
    del fleet.node("n1")["metadata"]["labels"]["nvidia.com/gpu.product"]
    fleet.node("n1")["status"].update(capacity={}, allocatable={})
    assert "n1: can move" in fleet.run("move", "-l", "pool=a", "--to", "device-plugin", "--dry-run")


def test_a_cordon_that_another_has_set_after_an_interrupt_stays(fleet):
    fleet.add("n1")
    fleet.interrupt("n1", "n1", "--to", "dra")
    fleet.set_cordon("n1", True, "kubectl")  # after `kubectl uncordon`
    fleet.run("move", "n1", "--to", "dra")
    assert fleet.state("n1") == ("dra", True, None)


def test_a_move_is_undone_after_a_rollback_to_a_release_without_dra(fleet):
    fleet.add("n1")
    fleet.add("n2", **{LABEL: "dra"})
    fleet.interrupt("n1", "n1", "--to", "dra")
    for name in "n1", "n2":
        fleet.stuck.add(name)
        del fleet.status(name)["apiChange"], fleet.api.objects[f"{DRA}/resourceslices/{name}"]
    fleet.run("move", "n1", "n2", "--to", "device-plugin", "--timeout=1ms")
    # With the label dra, the next upgrade would change the API without a cordon.
    assert fleet.state("n1") == fleet.state("n2") == ("device-plugin", False, None)


def test_a_move_stops_if_another_command_undoes_it(fleet):
    fleet.add("n1")
    fleet.add_pod("ml/slow", "n1", phase="Pending")
    with fleet.start("n1", "--to", "dra") as process:
        try:
            until_said(process, "waiting for pods")
            fleet.run("move", "n1", "--to", "device-plugin")
            until_said(process, "another command has undone the move")
            assert process.wait(LIMIT_S) == 1 and fleet.state("n1") == (None, False, None)
        finally:
            process.kill()


def test_a_node_that_leaves_the_cluster_does_not_stop_the_others(fleet):
    fleet.add("n1", **{LABEL: "dra"})
    fleet.add("n2", **{LABEL: "dra"})
    fleet.after_patch = lambda: fleet.api.objects.pop("/api/v1/nodes/n1", None)
    assert "n1: is no longer in the cluster" in fleet.run("move", "n1", "n2", "--to", "device-plugin")
    assert fleet.state("n2") == ("device-plugin", False, None)


def test_without_the_right_to_list_claims_the_node_keeps_its_slices(fleet):
    fleet.add("n1", **{LABEL: "dra"})
    fleet.api.refuse["/resourceclaims"] = 403
    assert "cannot read the ResourceClaims" in fleet.run("move", "n1", "--to", "device-plugin", status=1)
    assert not fleet.patches


def test_a_kubelet_without_the_feature_gate_is_in_the_way(fleet):
    fleet.add("n1")
    fleet.api.objects["/api/v1/nodes/n1/proxy/configz"] = {
        "kubeletconfig": {"featureGates": {"DRAExtendedResource": False}}}
    assert "DRAExtendedResource" in fleet.run("move", "n1", "--to", "dra", "--dry-run", status=1)


def test_it_goes_on_after_lost_answers_and_a_lost_connection(fleet):
    fleet.add("n1")

    def lose_the_answer():
        raise ConnectionResetError

    fleet.after_patch = lose_the_answer
    fleet.stuck.add("n1")
    with fleet.start("n1", "--to", "dra") as process:
        until_said(process, "waiting for the plugin to see the label")
        fleet.api.stop()
        until_said(process, "waiting for the API server")
        fleet.stuck.clear()
        fleet.follow("n1")
        fleet.api.start()
        process.stdout.read()
    assert process.returncode == 0 and fleet.state("n1") == ("dra", False, None)


def test_a_pod_that_is_never_admitted_does_not_leave_a_cordon(fleet):
    fleet.add("n1")
    fleet.add_pod("ml/slow", "n1", phase="Pending")
    said = fleet.run("move", "n1", "--to", "dra", "--timeout", "1ms", status=1)
    assert "pods that are about to start: ml/slow. The move was rolled back" in said
    assert fleet.state("n1") == (None, False, None) and len(fleet.patches) == 2


def test_a_claim_that_is_never_prepared_keeps_the_node_on_dra(fleet):
    fleet.add("n1", **{LABEL: "dra"})
    fleet.add_claim("slow", "n1")
    fleet.add_claim("elsewhere", "n2")
    fleet.add_pod("ml/slow", "n1", gpus=0, phase="Pending", startTime="2020-01-01T00:00:00Z")
    said = fleet.run("move", "n1", "--to", "device-plugin", "--timeout", "1ms", status=1)
    assert "start or are deleted: ml/slow\n" in said
    assert "not yet prepared: ml/slow. The move was rolled back" in said and fleet.state("n1") == ("dra", False, None)


def test_on_a_terminal_it_asks_after_a_warning(fleet):
    fleet.add("n1")
    fleet.add_pod("ml/train", "n1", startTime="then")
    ours, theirs = pty.openpty()
    try:
        for answer, status, label in (b"\n", 1, None), (b"y\n", 0, "dra"):
            os.write(ours, answer)
            with fleet.start("n1", "--to", "dra", stdin=theirs) as process:
                assert "ml/train\nMove anyway? [y/N]" in process.communicate(timeout=LIMIT_S)[0]
            assert (process.returncode, fleet.state("n1")[0]) == (status, label)
    finally:
        os.close(ours)
        os.close(theirs)


def api_change(plugin):
    return json.loads(plugin.get("/status.json")[1])["apiChange"]


def test_the_plugin_names_all_that_would_keep_it_from_dra(node):
    node.up("dgx-h100", "--gpus", "1")
    node.start_kubelet()
    dra = Dra(node, kubeletVersion="v1.33.5", containerRuntimeVersion="containerd://1.6.9")
    plugin = dra.start("--device-id-strategy=index")
    node.wait_for(allocatable=1)
    change = api_change(plugin)
    assert (change["chosen"], change["takesClaims"], change["resources"]) == ("device-plugin", False, [GPU])
    kubelet, cdi = change["obstacles"]
    assert "v1.33.5" in kubelet and "no CDI" in cdi and "deviceIDStrategy" in change["limits"][-1]
    assert not plugin.conditions(reason="DraUnavailable")


@pytest.mark.long
def test_a_plugin_that_leaves_dra_still_prepares_claims(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    dra = Dra(node)
    plugin = dra.serve()
    dra.say(api="leaving-dra")
    eventually(lambda: not dra.read("slices")["wanted"], "the slices go")
    until_condition(plugin, "ApiChanging", "kubectl ndp move")
    plugin.kill()
    plugin = dra.start("--api=dra")
    dra.register()
    assert dra.prepare("late", "gpu-0") == prepared("late", "gpu-0")
    assert api_change(plugin)["takesClaims"] and not plugin.conditions(reason="ConfigWarning")
    dra.say(api="device-plugin")
    node.wait_for(capacity=2, allocatable=1)


def test_programs_that_need_allocatable_gpus_are_named_and_a_script_still_moves(fleet):
    fleet.add("n1", **{"karpenter.sh/nodepool": "a", "k8s.amazonaws.com/accelerator": "l4"})
    fleet.add("n2", **{"cloud.google.com/gke-accelerator": "l4", "cloud.google.com/gke-gpu-dra-driver": "true"})
    fleet.add_pod("ml/batch", "n1", startTime="then")
    fleet.api.objects["/api/v1/namespaces/ml/pods/batch"]["spec"]["schedulerName"] = "volcano"
    for node, env in ("n1", []), ("n2", [{"name": "KUBERNETES_ENABLE_DRA", "value": "true"}]):
        fleet.api.put(f"/api/v1/namespaces/gpu/pods/dcgm-{node}", status={"phase": "Running"},
                      spec={"nodeName": node, "containers": [{"image": "nvidia/dcgm-exporter:4", "env": env}]})
    assert "do not serve by default: gpu/dcgm-n2" in fleet.run("move", "n2", "--to", "dra", "--dry-run")
    fleet.api.objects["/apis/resource.k8s.io/v1beta1"] = {"groupVersion": "resource.k8s.io/v1beta1"}
    assert "warning" not in fleet.run("move", "n2", "--to", "dra", "--dry-run")
    for name in "gpu-fraction", "gpu-memory":
        fleet.add_pod(f"ml/{name}", "n1", gpus=0, startTime="then")
        fleet.api.objects[f"/api/v1/namespaces/ml/pods/{name}"]["metadata"]["annotations"] = {name: "1"}
    fleet.api.objects["/apis/kueue.x-k8s.io"] = {"name": "kueue.x-k8s.io"}
    warnings = [line for line in fleet.run("move", "n1", "--to", "dra", "--dry-run").splitlines()
                if line.startswith("n1: warning: ")]
    for line, words in zip(warnings, ["reboot", "Karpenter", "cluster autoscaler", "scheduler volcano",
                                      "have one: ml/gpu-fraction, ml/gpu-memory", "Kueue", "gpu/dcgm-n1"], strict=True):
        assert words in line
    assert fleet.run("move", "n1", "--to", "dra").endswith("n1: uses DRA\n")


def test_quotas_with_gaps_are_named_with_the_lines_that_close_them(fleet):
    def key(name):
        return f"{name}.nvidia.com.deviceclass.resource.k8s.io/devices"

    def gaps():
        *lines, _, can = sorted(fleet.run("move", "n1", "--to", "dra", "--dry-run").splitlines(), reverse=True)
        assert can == "n1: can move to DRA"
        return {line.partition("namespaces: ")[2].partition(".")[0]: line.partition("ResourceQuota: ")[2]
                for line in lines}

    def put_quota(path, hard, **more):
        fleet.api.put("/api/v1/namespaces/{}/resourcequotas/{}".format(*path.split("/")), spec={"hard": hard} | more)

    fleet.add("n1")
    for name in "gpu", "mig":
        fleet.api.put(f"{DRA}/deviceclasses/{name}.nvidia.com",
                      spec={"selectors": [{"cel": {"expression": "gpu.nvidia.com"}}]})
    put_quota("a/q", {f"requests.{GPU}": "2"})
    put_quota("b/q", {f"requests.{GPU}": "1"})
    put_quota("c/q", {key("gpu"): "4"})
    put_quota("cpu/q", {"requests.cpu": "4"})
    assert gaps() == {"a, b": f'{{{key("gpu")}: "0", {key("mig")}: "0"}}', "c": f'{{requests.{GPU}: "4"}}'}
    put_quota("a/more", {key("gpu"): "0", key("mig"): "0"})
    put_quota("c/more", {f"requests.{GPU}": "4", key("mig"): "0"})
    assert set(gaps()) == {"b"}
    # Kubernetes counts no claim against these.
    high = {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": ["high"]}]}
    put_quota("b/more", {key("gpu"): "3", key("mig"): "0"}, scopeSelector=high)
    put_quota("d/long", {f"requests.{GPU}": "2"}, scopes=["NotTerminating"])
    put_quota("d/short", {f"requests.{GPU}": "4"}, scopes=["Terminating"])
    found = {name: yaml.safe_load(lines) for name, lines in gaps().items()}
    assert found == {"b": {key("gpu"): "3", key("mig"): "0"},
                     "d": {key("gpu"): "0", key("mig"): "0", f"requests.{GPU}": "6"}}
    assert fleet.run("move", "n1", "--to", "dra", "--dry-run").count("a new, unscoped ResourceQuota") == 2
    for name, lines in found.items():
        put_quota(f"{name}/claims", lines)
    assert not gaps()
    fleet.api.refuse = {"/resourcequotas": 403}
    assert "quotas: not known: " in fleet.run("move", "n1", "--to", "dra")
