"""Every name that a release has offered still exists. See released/README.md."""

import collections
import json
import pathlib
import re
import subprocess

import pytest
import yaml

from support.sim.dra import Dra
from support.sim.node import BIN, GPU, LASTING, eventually
from support.sim.observer import Observer
from support.sim.released import SHARES, machine_for_claims

ROOT = pathlib.Path(__file__).parents[2]


def released(kind):
    files = (ROOT / "tests/integration/released").glob("*/names.txt")
    lines = [line.split(" ", 1) for file in files for line in file.read_text().splitlines()]
    names = {name for each, name in lines if each == kind}
    assert names
    return names


def run(program, *args):
    return subprocess.run([BIN / program, *args], capture_output=True, text=True, timeout=60, check=False)


def paths(value, prefix=""):
    if isinstance(value, list):
        return {path for item in value for path in paths(item, prefix[:-1] + "[].")}
    if isinstance(value, dict):
        return {path for key, item in value.items() for path in {prefix + key} | paths(item, f"{prefix}{key}.")}
    return set()


def documented(*pages):
    rows = [line for page in pages for line in (ROOT / "docs" / page).read_text().splitlines() if line[:1] == "|"]
    return {name for row in rows for name in re.findall("`(.*?)`", row)}


def accepts(command, flag):
    """An unknown option after it keeps the command from running. The error must name only that one."""
    if flag == "--help-deprecated":
        return run(*command, flag).returncode == 0
    done = run(*command, f"{flag}=1", "--qqqqqqqq")
    return done.returncode == 2 and "--qqqqqqqq" in done.stderr and f"{flag}=" not in done.stderr


def test_commands_and_flags():
    commands = collections.defaultdict(set)
    for *command, flag in map(str.split, released("flag")):
        commands[tuple(command)].add(flag)
    for command, flags in commands.items():
        shown = run(*command, "--help")
        assert shown.returncode == 0, command
        for flag in flags - set(re.findall(r"--[\w-]+", shown.stdout)):
            assert accepts(command, flag), (command, flag)
    assert not accepts(["ndp", "observe"], "--never-released") and not accepts(["kubectl-ndp"], "--never-released")
    assert "examine" not in run("ndp", "--help").stdout


def test_options_chart_values_and_alerts():
    # option_test.cc checks that the rows of these pages are the options of the programs.
    assert not released("option") - documented("reference/configuration.md", "reference/stability.md")
    assert not released("value") - paths(yaml.safe_load((ROOT / "deploy/chart/values.yaml").read_text()))
    rules = yaml.safe_load((ROOT / "deploy/chart/files/alerts.yaml").read_text())["groups"][0]["rules"]
    assert not released("alert") - {rule["alert"] for rule in rules}


def sources():
    """Those of the product, by module. Tests and their support are not among them."""
    files = [file for suffix in ("cc", "h") for file in ROOT.glob(f"src/*/*/**/*.{suffix}")]
    found = [(file.relative_to(ROOT).parts[2], file.read_text()) for file in files]
    return [(module, text) for module, text in found if not re.search(r'#include [<"](gtest|gmock|testing)/', text)]


def code(only=None):
    return "".join(text for module, text in sources() if module != "compat" and only in (None, module))


def test_make_targets():
    database = subprocess.run(["make", "--print-data-base", "--question", "--no-builtin-rules", "Makefile"], cwd=ROOT,
                              capture_output=True, text=True, timeout=60, check=False).stdout
    # A name that is only in .PHONY has neither a prerequisite nor a recipe, and would do nothing.
    rules = re.findall(r"^([\w-]+):( .+)?\n((?:#.*\n)*)(\t)?", database, re.M)
    assert not released("target") - {name for name, prerequisites, _, recipe in rules if prerequisites or recipe}


def test_every_stored_file_is_documented():
    names = re.findall(r'"/?(\.ndp[\w.-]*)"', code()) + re.findall(r'"(\.[\w-]+)"', code("mps"))
    not_stored = {".ndp-sim", ".ndp-waits-"}  # the simulator's directory, and a socket
    listed = {name.split("/")[-1] for name in documented("dev/internals.md")}
    assert names and not set(names) - not_stored - listed


def test_rare_metrics_are_not_renamed():
    """No single node has them all, so this looks at the code."""
    dcgm = {f"DCGM_FI_DEV_{field}" for field in re.findall(r'\{"([A-Z_]+)",', code("status"))}
    assert not released("rare-metric") - set(re.findall(r'"(\w+)"', code())) - dcgm


def reported_reasons():
    """The values of the enum that the parts of a node put into conditions, and not only look for."""
    readers = {"agent", "base", "cli", "compat", "kubectl", "labels", "report", "status"}
    text = "".join(text for module, text in sources() if module not in readers)
    looks_for = r"(?:[=!]=|case|(?:Has|Find)Condition\()\s*Reason::\w+|Reason::\w+\s*[=!]="
    # The records of b98f13e have other names, which a table and `return` statements translate.
    translates = r'\{"[a-z-]+",\s*Reason::\w+\}|(?:starts_with|ends_with)\(.*Reason::.*'
    return set(re.findall(r"Reason::k?(\w+)", re.sub(f"//.*|{looks_for}|{translates}", "", text)))


def test_reasons_keep_their_names_and_are_still_reported():
    """No single node has them all, so this looks at the code, where each name stands once."""
    table = dict(re.findall(r'\{Reason::k(\w+),\s*\{\s*\.name = "(\w+)"', code("base")))
    wanted = {re.sub(r"^Xid\d+$", "Xid", name) for name in released("reason")}
    assert {name: table.get(name) for name in wanted} == {name: name for name in wanted}
    assert not wanted - reported_reasons()
    assert not released("reason") - documented("reference/conditions.md")


def test_routes_metrics_and_status_keys(node, tmp_path):
    node.up("dgx-h100", "--gpus", "3")
    node.start_kubelet()
    sharing = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}
    plugin = node.start_plugin(f"--agent-dir={tmp_path}", config=LASTING | sharing)
    node.wait_for(capacity=6, allocatable=6)
    eventually(lambda: plugin.status()["links"], "the links are read")
    node.await_events()
    node.xid(1, 119)
    node.ndp("health", "fence", "2", "--reason", "slow")
    node.wait_for(allocatable=2)
    node.allocate(1)
    eventually(lambda: plugin.metric("ndp_gpu_pods"), "the pod is known")
    eventually(lambda: {plugin.get(route)[0] for route in released("route")} == {200}, "all routes answer")
    assert not released("metric") - set(re.findall("^# TYPE (.*)", plugin.get("/metrics")[1], re.M))
    status = plugin.status()
    # An H100 has no clique. test_labels.py finds that of a GB200.
    assert released("status") - paths(status) == {"labels.nvidia.com/gpu.clique"}
    assert all({"value", "origin"} <= set(setting) for setting in status["settings"].values())
    assert {"devices", "health.xids", "resources", "sharing"} <= set(status["settings"])  # these are not options

    devices = status["health"]["devices"]
    assert [(each["index"], each["verdict"], each.get("class"), each.get("xid")) for each in devices] == [
        ("0", "Healthy", None, None), ("1", "Unhealthy", "reset", 119), ("2", "Unhealthy", "fence", None)]
    assert [plugin.metric("ndp_device_healthy", device=node.uuid(gpu)) for gpu in range(3)] == [1, 0, 0]
    assert plugin.metric("ndp_health_changes_total", to="Unhealthy") == 2
    assert (plugin.metric("ndp_driver_available"), plugin.metric("ndp_config_error")) == (1, 0)
    health = json.loads(node.ndp("health", "--json"))
    assert health["devices"] == devices and health["released"] is False
    assert health["resources"] == [{"name": GPU, "capacity": 6, "healthy": 2, "withheld": []}]
    assert f"   1  {node.uuid(1)}  Unhealthy  XID 119: GSP RPC timeout\n" in node.ndp("health")
    node.write_config("version: v7")
    eventually(lambda: plugin.metric("ndp_config_error") == 1 and plugin.status()["configError"], "it is refused")


def test_names_of_dra(node):
    """tests/chart has the classes."""
    machine_for_claims(node)
    dra = Dra(node)
    plugin = dra.serve(config=SHARES | {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}})
    with_replicas = paths(list(dra.devices().values()))
    node.write_config(SHARES)
    node.ndp("health", "fence", "3", "--reason=so that it has a taint")
    eventually(lambda: not released("dra-device") - with_replicas - paths(list(dra.devices().values())), "all keys")
    assert isinstance(dra.prepare("a", "gpu-1", shareID="id", consumedCapacity={"memory": "10Gi"}), list)
    eventually(lambda: not released("dra-status") - paths(plugin.status()), "the status has all keys")
    assert not released("dra-metric") - set(re.findall("^# TYPE (.*)", plugin.get("/metrics")[1], re.M))
    assert not released("taint") - set(re.findall(r'"(?:gpu\.nvidia\.com/)?([\w-]+)"', code("dra")))


def test_status_keys_of_an_observer(node):
    node.up("dgx-h100", "--gpus", "1")
    assert not released("observer-status") - paths(Observer(node).until_states("available"))


def test_rare_status_keys_are_not_renamed():
    assert not released("rare-status") - set(re.findall(r'io(?:\(|, )"(\w+)"', code("report")))


def test_examine(node):
    node.up("pcie-t4")
    node.sim("set --gpu 1 --temperature 77")
    command = ["ndp", "examine", node.gpus()[1]["pci"], f"--driver-root-ctr-path={node.root}"]
    assert json.loads(run(*command).stdout)["temperature"] == 77
    assert json.loads(run(*command, "--cheap").stdout) == {"uuid": node.uuid(1), "failures": []}
    node.sim("gpu --gpu 1 --state lost")
    assert json.loads(run(*command).stdout)["failure"]["status"] == 15


def test_cdi_list(node):
    node.up("pcie-t4")
    file = node.dir / "specs/a.yaml"
    run("ndp", "cdi", "generate", f"--driver-root={node.root}", f"--host-root={node.root}", f"--output={file}")
    assert "nvidia.com/gpu with 5 devices" in run("ndp", "cdi", "validate", file).stdout
    assert f"nvidia.com/gpu=all\t{file}\n" in run("ndp", "cdi", "list", "--spec-dir", file.parent).stdout
    file.with_stem("b").write_text(file.read_text())
    twice = run("ndp", "cdi", "list", "--spec-dir", file.parent)
    assert (twice.returncode, twice.stdout) == (1, "") and "b.yaml" in twice.stderr


@pytest.mark.parametrize(("devices", "mistake"), [
    ("", "devices is missing"),
    ("{name: a, containerEdits: {env: [A]}}", "line 3: env: 'A' is not valid; expected KEY=value"),
    ("{name: a, containerEdits: {envs: [A=1]}}", "unknown key envs"),
    ("{name: a, containerEdits: {additionalGids: [1]}}", "needs cdiVersion 0.7.0"),
    ("{name: a, containerEdits: {env: [A=1]}}, " * 2, "a appears twice"),
])
def test_cdi_validate_names_the_mistake(tmp_path, devices, mistake):
    (tmp_path / "a.yaml").write_text(f"cdiVersion: v0.5.0\nkind: example.com/gpu\ndevices: [{devices}]\n")
    done = run("ndp", "cdi", "validate", tmp_path / "a.yaml")
    assert done.returncode == 1 and mistake in done.stderr
