"""Each alert has a complete entry in the manual, and the entry's commands cure the cause on a simulated node."""

import re

import pytest
import yaml

from support import ROOT
from support.manual import blocks, check_sample
from support.sim.node import GPU, LASTING, eventually
from support.sim.smi import Smi

PAGE = "docs/monitoring.md"
GUIDE = (ROOT / PAGE).read_text()
ENTRIES = dict(re.findall(r"^### `(\w+)`\n(.*?)(?=^#+ |\Z)", GUIDE, re.MULTILINE | re.DOTALL))
RULES = {rule["alert"]: rule
         for rule in yaml.safe_load((ROOT / "deploy/chart/files/alerts.yaml").read_text())["groups"][0]["rules"]}


def parts(alert):
    _, *found = re.split(r"^\*\*(\w+)\.\*\*", ENTRIES[alert], flags=re.MULTILINE)
    return dict(zip(found[::2], found[1::2], strict=True))


def minutes(duration):
    return int(duration[:-1]) * {"m": 1, "h": 60}[duration[-1]]


@pytest.mark.parametrize("alert", RULES)
def test_an_alert_has_a_complete_entry(alert):
    rule, entry = RULES[alert], parts(alert)
    assert list(entry) == ["Meaning", "Impact", "Diagnosis", "Cure", "Timing"]
    assert re.findall(r"The severity is `(\w+)`", entry["Meaning"]) == [rule["labels"]["severity"]]
    assert "kubectl " in entry["Diagnosis"] and entry["Impact"].strip() and entry["Cure"].strip()
    assert rule["annotations"]["description"].endswith(f" docs/monitoring.md#{alert.lower()}")

    # Without `keep_firing_for`, an alert lasts as long as the range of its query.
    lasts = rule.get("keep_firing_for") or re.search(r"\[(\w+)\]", rule["expr"])[1]
    assert f"resolves {minutes(lasts)} minutes after" in entry["Timing"]
    if "for" in rule:
        assert f"after {minutes(rule['for'])} minutes" in entry["Timing"]
    else:
        assert ("15 of the last 30" if alert == "NdpDevicesUnhealthy" else "fires immediately") in entry["Timing"]

    for reasons in re.findall(r'reason=~"(.*?)"', rule["expr"]):
        assert [reason for reason in reasons.split("|") if f"`{reason}`" not in ENTRIES[alert]] == []


def test_the_guide_says_which_alerts_are_critical():
    severities = {alert: rule["labels"]["severity"] for alert, rule in RULES.items()}
    assert list(ENTRIES) == list(RULES)
    assert dict(re.findall(r"^\| \[`(\w+)`\]\S+ \| `(\w+)` \|", GUIDE, re.MULTILINE)) == severities
    critical = re.search(r"are critical by default: (.*?)\.", GUIDE)[1]
    assert re.findall(r"`(\w+)`", critical) == [alert for alert in RULES if severities[alert] == "critical"]


def follow(node, alert, command, gpu="0", ok=True):
    """Runs a command that the entry has."""
    assert re.search(f"kubectl ndp node NODE {re.escape(command)}[`\n]", ENTRIES[alert])
    return node.ndp(*command.replace("GPU", gpu).split(), ok=ok)


def until_state(node, alert, state, gpu=0):
    """Waits until the status shows a state that the entry names."""
    assert f"`{state}`" in ENTRIES[alert]
    eventually(lambda: re.search(rf"^ *{gpu}  {state}\b", follow(node, alert, "status"), re.MULTILINE),
               f"GPU {gpu} is {state}", pause=0.1)


@pytest.fixture
def plugin(node, monkeypatch):
    monkeypatch.setenv("KUBECTL_NDP_NODE", "gpu-1")
    node.up("dgx-h100", "--gpus", "4")
    for name, path in ("DRIVER_ROOT_CTR_PATH", node.root), ("HOST_ROOT", node.root), ("CDI_SPEC_DIR", node.dir / "cdi"):
        monkeypatch.setenv(name, str(path))  # for `ndp doctor`, as in the plugin's container
    node.start_kubelet()
    plugin = node.start_plugin(config=LASTING, env={"NODE_NAME": "gpu-1"})
    node.wait_for(allocatable=4)
    node.await_events()
    return plugin


def until_reasons(plugin, *reasons):
    eventually(lambda: {each["reason"] for each in plugin.conditions()} == set(reasons), f"the node has {reasons}")


@pytest.mark.long
def test_a_reset_cures_a_broken_gpu_which_is_degraded_after_its_second_fault(node, plugin):
    alert = "NdpDevicesUnhealthy"
    Smi(node)
    node.allocate(1, pod="train")
    node.xid(0, 48)
    until_state(node, alert, "needs a reset")
    eventually(lambda: "pods: default/train" in node.ndp("status"), "the pod is named", pause=0.1)
    check_sample(PAGE, "ndp status", follow(node, alert, "status"))
    assert "default/train" in follow(node, alert, "reset GPU --dry-run", ok=False).partition("In the way")[2]
    node.do("release", pod="train")
    follow(node, alert, "reset GPU")
    until_state(node, alert, "healthy")

    def fails_again():
        node.xid(0, 48)  # an event is lost while ndp opens a new session
        return node.unhealthy()

    eventually(fails_again, "the GPU fails again", pause=0.2)
    follow(node, alert, "reset GPU")
    until_state(node, alert, "degraded")
    node.wait_for(allocatable=4)
    follow(node, "NdpGpuDegraded", "health forget GPU")
    until_state(node, alert, "healthy")


def test_the_fence_that_tests_the_pager_is_a_problem_until_it_is_removed(node, plugin):
    (command,) = [block for block in blocks(PAGE) if "paging-test" in block]
    node.ndp(*command.removeprefix("kubectl ndp node NODE").split())
    until_state(node, "NdpDevicesUnhealthy", "fenced")
    assert plugin.metric("ndp_problems", reason="Fenced") == 1
    follow(node, "NdpDevicesUnhealthy", "health unfence GPU")
    until_reasons(plugin)


def test_a_missing_gpu_is_forgotten(node, plugin):
    uuid = node.uuid(3)
    node.sim("gpu --gpu 3 --remove")
    eventually(lambda: plugin.conditions(reason="GpuMissing"), "the GPU is missing")
    assert "next:" in follow(node, "NdpGpuMissing", "status")
    follow(node, "NdpGpuMissing", "health clear GPU", uuid)
    until_reasons(plugin)
    node.wait_for(capacity=3, allocatable=3)


def test_a_degraded_gpu_stays_degraded_behind_a_fence_until_the_finding_is_ignored(node, plugin):
    alert = "NdpGpuDegraded"
    node.sim("set --gpu 0 --memory-used 4096")
    until_reasons(plugin, "LeftoverMemory")
    follow(node, alert, "health fence GPU --reason TEXT")
    node.wait_for(allocatable=3)
    assert plugin.metric("ndp_gpu_degraded") == 1
    follow(node, alert, "health unfence GPU")
    (values,) = [yaml.safe_load(block) for block in blocks(PAGE) if "degraded:" in block]
    node.write_config(values["config"]["map"]["default"])
    until_reasons(plugin)


def test_the_entry_for_degraded_gpus_has_the_keys_of_the_reference():
    reference = (ROOT / "docs/reference/health.md").read_text()
    keys = dict(re.findall(r"^\| `(\w+)` \(`(\w+)`\) \|", reference, re.MULTILINE))
    del keys["NvSwitchError"]
    assert dict(re.findall(r"^\| `(\w+)` \|.*\| `(\w+)` \|$", ENTRIES["NdpGpuDegraded"], re.MULTILINE)) == keys


def test_clearing_the_error_of_a_switch_also_clears_the_fault_of_a_gpu(node, plugin):
    node.sim("set --recovery-action -1")
    node.xid(1, 48)
    node.sim("log", "--message", "nvidia-nvswitch0: SXid (PCI:0000:05:00.0): 20034, Fatal, Link 30")
    until_reasons(plugin, "NvSwitchError", "Xid48")
    node.wait_for(allocatable=3)
    assert "SXid 20034" in follow(node, "NdpNvSwitchError", "status")
    follow(node, "NdpNvSwitchError", "health clear all")
    until_reasons(plugin)
    node.wait_for(allocatable=4)


def test_ndp_registers_when_the_kubelet_has_started(node, plugin):
    node.kubelet.kill()
    node.kubelet.wait()
    eventually(lambda: plugin.metric("ndp_registered") == 0, "ndp has noticed it")
    assert re.search("^failure +kubelet", follow(node, "NdpNotRegistered", "doctor", ok=False), re.MULTILINE)
    node.start_kubelet()
    eventually(lambda: plugin.metric("ndp_registered") == 1, "ndp has registered")


def test_the_gpus_return_with_the_driver(node, plugin):
    node.sim("driver gone")
    node.wait_for(allocatable=0)
    until_state(node, "NdpDevicesUnhealthy", "waiting for the driver")
    assert "next:" in follow(node, "NdpDriverSilent", "status")
    assert re.search("^failure +driver", follow(node, "NdpDriverSilent", "doctor", ok=False), re.MULTILINE)
    node.sim("driver back")
    node.wait_for(allocatable=4)


def test_a_pod_that_requests_two_shares_is_refused(node, plugin):
    node.write_config({"sharing": {"timeSlicing": {"failRequestsGreaterThanOne": True,
                                                   "resources": [{"name": GPU, "replicas": 2}]}}})
    node.wait_for(allocatable=8)
    assert "`maximum request size`" in ENTRIES["NdpAllocationsRefused"]
    assert "maximum request size" in node.ask("allocate", resource=GPU, count=2)["error"]
    assert plugin.metric("ndp_allocation_errors_total") == 1
    node.allocate(1)


def test_mig_mode_is_no_longer_ignored_with_the_strategy_mixed(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(0, "3g.40gb")
    node.start_kubelet()
    plugin = node.start_plugin(config={})
    until_reasons(plugin, "MigModeIgnored")
    assert "migStrategy" in follow(node, "NdpConfigNotInForce", "status")
    plugin.stop()
    strategy = re.search(r"`migStrategy: (\w+)`", ENTRIES["NdpConfigNotInForce"])[1]
    plugin = node.start_plugin(f"--mig-strategy={strategy}")
    node.wait_for("nvidia.com/mig-3g.40gb", allocatable=1)
    until_reasons(plugin)


def test_a_corrected_configuration_is_accepted_without_a_restart(node, plugin):
    node.write_config("sharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: many}]}}")
    until_reasons(plugin, "ConfigInvalid")
    assert "replicas" in follow(node, "NdpConfigInvalid", "status")
    assert plugin.get("/readyz")[0] != 200
    node.wait_for(allocatable=4)
    node.write_config(LASTING)
    until_reasons(plugin)


def test_a_released_node_allocates_gpus_and_is_resumed(node, plugin):
    node.ndp("release")
    assert "released" in follow(node, "NdpReleased", "status")
    assert len(node.allocate(4)["devices"]) == 4
    follow(node, "NdpReleased", "resume")
    until_state(node, "NdpReleased", "healthy")
    assert plugin.metric("ndp_driver_released") == 0
