"""`kubectl ndp node` up to the start of `kubectl exec`. tests/cluster runs commands with it."""

import copy
import urllib.parse

import pytest

from support.api.fleet import Fleet, kubectl

PODS = "/api/v1/namespaces/gpu/pods"


@pytest.fixture
def fleet(tmp_path):
    """Its kubectl prints the arguments of `exec`."""
    real = kubectl()
    fleet = Fleet(tmp_path, with_kubectl=False)
    program = tmp_path / "bin/kubectl"
    program.write_text(f"""#!/bin/sh
case " $* " in *" exec "*) printf '%s|' "$@"; exit 7 ;; esac
exec '{real}' "$@"
""")
    program.chmod(0o755)
    for name in "n1", "node":
        fleet.add_node(name)
        fleet.add_plugin(name)
    yield fleet
    fleet.api.stop()


def exec_in(pod):
    return f"exec|--namespace=gpu|{pod}|--container=nvidia-device-plugin-ctr|"


def ndp_on(node, option=""):
    return f"{exec_in('ndp-' + node)}{option}--|env|KUBECTL_NDP_NODE={node}|ndp|"


@pytest.mark.parametrize(("given", "passed"), [
    ("node|n1|status|-o|json|--help", ndp_on("n1") + "status|-o|json|--help|"),
    ("--as|node|node|node|-n|gpu|--|reset|0", "--as=node|" + ndp_on("node") + "reset|0|"),
    ("node|n1|health|fence|--reason|-s $(a) b", ndp_on("n1") + "health|fence|--reason|-s $(a) b|"),
    ("node|n1|config|diff|-", ndp_on("n1", "--stdin|") + "config|diff|-|"),
])
def test_words_flags_and_the_exit_status_are_passed_on(fleet, given, passed):
    assert fleet.run(*given.split("|"), status=7) == passed


def test_it_uses_the_named_kubeconfig_and_namespace(fleet):
    flag = f"--kubeconfig={fleet.api.kubeconfig}"
    assert fleet.run(flag, "-n", "gpu", "node", "n1", "status", status=7).startswith(flag)
    assert {urllib.parse.urlsplit(path).path for path, _ in fleet.seen} == {PODS}


def test_it_takes_the_new_pod_and_never_that_of_a_tenant(fleet):
    old = fleet.api.objects[f"{PODS}/ndp-n1"]
    fleet.api.put(f"{PODS}/a-tenant", spec=old["spec"] | {"volumes": []}, status=old["status"])
    fleet.api.put(f"{PODS}/new", spec=copy.deepcopy(old["spec"]), status=old["status"])
    old["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert fleet.run("node", "n1", "status", status=7).startswith(exec_in("new"))


@pytest.mark.parametrize(("given", "status", "error"), [
    ("node", 2, "NODE"), ("node n1", 2, "the command is missing"), ("node n1 -- --api=dra", 2, "command is missing"),
    ("node a,b status", 2, "not the name of a node"), ("node n2 status", 1, 'no ndp pod runs on a node "n2"'),
    ("move node --to nonsense", 2, "device-plugin"), ("move top --to nonsense", 2, "device-plugin"),
    ("-o json node n1 status", 2, "put -o after")])
def test_mistakes(fleet, given, status, error):
    assert error in fleet.run(*given.split(), status=status)


@pytest.mark.parametrize("name", ["bin/oc", "launcher"])
def test_it_runs_oc_or_the_program_in_kubectl_path(fleet, name):
    (fleet.folder / "bin/kubectl").rename(fleet.folder / name)
    fleet.env |= {"PATH": str(fleet.folder / "bin"), "KUBECTL_PATH": str(fleet.folder / "launcher")}
    assert fleet.run("node", "n1", "status", status=7) == ndp_on("n1") + "status|"


def test_it_needs_kubectl(fleet):
    (fleet.folder / "bin/kubectl").unlink()
    fleet.env["PATH"] = str(fleet.folder / "bin")
    assert "needs kubectl or oc in PATH" in fleet.run("node", "n1", "status", status=1)


def test_advice_has_this_form(fleet):
    fleet.add_node("n1", healthy=7)
    fleet.add_plugin("n1", conditions=[{"reason": "Xid48", "blocks": True, "cause": "fault", "index": 3,
                                        "message": "XID 48", "nextStep": "reset the GPU: ndp reset 3"}])
    assert "reset the GPU: kubectl ndp node n1 reset 3" in fleet.nodes()["n1"]["why"]
