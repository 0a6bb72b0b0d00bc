"""`kubectl ndp -l` and `kubectl ndp top -l` show only the nodes with these labels."""

import json
import urllib.parse

import pytest

from support.api.dra_fleet import DRIVER, add_claim, add_class, put_slice
from support.sim.node import GPU

NO_MATCH = 'no GPU node matches "pool=c"\n'


@pytest.fixture
def fleet(fleet):
    """The pool `a` uses the device plugin, and the pool `b` uses DRA. Each node has a GPU pod."""
    fleet.add_node("p1", 4, 4, {"pool": "a", "node": "x"})
    fleet.add_pod("ml/on-p1", "p1", gpus=3)
    fleet.add_node("n1", 0, 0, {"pool": "b", f"{GPU}.count": "2"})
    add_class(fleet, DRIVER, GPU)
    put_slice(fleet, "n1", [{"name": f"gpu-{index}"} for index in range(2)])
    add_claim(fleet, "claim", [0], pods=["on-n1"])
    fleet.add_pod("ml/on-n1", "n1", gpus=0)
    fleet.api.objects["/api/v1/namespaces/ml/pods/on-n1"]["spec"]["resourceClaims"] = [{"name": "gpu"}]
    for name in "p1", "n1":
        fleet.add_plugin(name, gpus=[{"index": 0, "pods": [f"ml/on-{name}"], "use": {"loadPercent": 9}}])
    return fleet


def listed(fleet, key, *args):
    return json.loads(fleet.run(*args, "-o", "json"))[key]


@pytest.mark.parametrize(("pool", "name", "other", "api", "used"),
                         [("a", "p1", "n1", "device-plugin", 3), ("b", "n1", "p1", "dra", 1)])
def test_only_the_selected_nodes_and_their_pods_are_shown(fleet, pool, name, other, api, used):
    flag = "-l", f"pool={pool}"
    assert [(node["name"], node["api"], node["used"]) for node in listed(fleet, "nodes", *flag)] == [(name, api, used)]
    for command in [*flag, "top"], ["top", *flag]:
        assert [pod["name"] for pod in listed(fleet, "pods", *command)] == [f"on-{name}"]
    for command in flag, [*flag, "top"], ["top", *flag]:
        said = fleet.run(*command)
        assert name in said and other not in said
    paths = [urllib.parse.unquote(path) for path, _ in fleet.seen]
    assert {path.partition("?")[0] for path in paths if "labelSelector=pool" in path} == {"/api/v1/nodes"}
    assert not [path for path in paths if other in path]


@pytest.mark.parametrize("flag", ["-l pool=a", "-lpool=a", "-l=pool=a", "--selector pool=a", "--selector=pool=a",
                                  "-l pool=a,node=x", "-l node"])
def test_the_flag_has_the_forms_of_kubectl(fleet, flag):
    assert [node["name"] for node in listed(fleet, "nodes", *flag.split())] == ["p1"]
    assert [pod["node"] for pod in listed(fleet, "pods", *flag.split(), "top", "-n", "ml")] == ["p1"]


def test_an_empty_selector_selects_all_nodes(fleet):
    assert len(listed(fleet, "nodes", "--selector=")) == 2


def test_a_selector_that_matches_no_gpu_node_says_so(fleet):
    fleet.api.put("/api/v1/nodes/cpu", {"pool": "c"})
    for command, key in ([], "nodes"), (["top"], "pods"):
        assert fleet.run(*command, "-l", "pool=c") == NO_MATCH
        said = fleet.run(*command, "-l", "pool=c", "-o", "json")
        assert said.endswith(NO_MATCH) and json.loads(said.removesuffix(NO_MATCH))[key] == []
    fleet.api.delete("/api/v1/namespaces/ml/pods/on-p1")
    assert fleet.run("top", "-l", "pool=a") == "No pod on the selected nodes has a GPU.\n"


def test_a_large_pool_has_only_its_own_failed_pods(fleet):
    for number in range(30):
        fleet.add_node(f"big{number}", labels={"pool": "big"})
    for name in "big0", "p1":
        spec = fleet.add_plugin(name)["spec"]
        fleet.api.put(f"/api/v1/namespaces/gpu/pods/dead-{name}", spec=spec, status={"phase": "Failed"})
    fleet.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp", spec={"template": {"spec": spec}})
    assert [group["pods"] for group in listed(fleet, "failedPods", "-l", "pool=big")] == [["dead-big0"]]


@pytest.mark.parametrize("command", ["why ml/on-p1", "node p1 status", "observe -n ml", "migrate", "check ndp"])
def test_other_commands_refuse_a_selector(fleet, command):
    assert "-l is only for the list of nodes, top and move" in fleet.run("-l", "pool=a", *command.split(), status=2)
    assert not fleet.seen
