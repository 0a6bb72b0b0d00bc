"""The two conditions of the Node, through the real plugin and `ndp-kube agent`."""

import json
import subprocess

import pytest

from support.api.agent import CONFIG, NODE, agent
from support.api.conditions import BOTH, REPAIR, conditions, history, until
from support.sim.node import BIN, LASTING, LIMIT_S, WAIT_WITH_ENVVAR, eventually, quick
from support.sim.pci import put_on_bus
from support.sim.smi import Smi

__all__ = ["agent"]


def without_driver(agent, node, *args, files=False, on_bus=True):
    node.up()
    address = node.gpus()[0]["pci"]
    node.sim("driver gone", *(["--files"] if files else []))
    if on_bus:
        (node.root / "sys/bus/pci/devices").mkdir(parents=True, exist_ok=True)
        put_on_bus(node, address)
    else:
        for file in node.root.glob("sys/bus/pci/devices/*/vendor"):
            file.write_text("0x8086\n")
    node.start_kubelet()
    return node.start_plugin(f"--agent-dir={agent.link.parent}", *args, config={"health": {"grace": "3s"}})


def test_a_fence_asks_for_no_repair_and_a_lost_gpu_does(agent, node):
    agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    agent.fence(0)
    until(agent, "False Fenced", "True NoRepairNeeded")
    since = conditions(agent)["GPUHealthy"]["lastTransitionTime"]
    node.xid(1, 79)
    until(agent, "False Xid79", "False Xid79")
    assert conditions(agent)["GPUHealthy"]["lastTransitionTime"] == since
    agent.start(*BOTH, "--repair-gpus=2")
    until(agent, "False Xid79", "True FewGpusBroken")


def test_a_release_asks_for_no_repair(agent, node):
    agent.serve()
    agent.start(*BOTH, "--repair-driver-wait=0s")
    until(agent, "True NoFaults", "True NoRepairNeeded")
    node.ndp("release")
    node.sim("driver gone")
    eventually(lambda: conditions(agent)[REPAIR]["reason"] == "DriverReleased", "the release is reported")
    assert conditions(agent)["GPUHealthy"]["status"] != "True"
    node.sim("driver back")
    node.ndp("resume")
    until(agent, "True NoFaults", "True NoRepairNeeded")
    assert "False" not in history(agent, REPAIR)


def test_a_crash_is_unknown_and_a_short_restart_is_nothing(agent, node):
    plugin = agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    plugin.kill()
    plugin = node.start_plugin(f"--agent-dir={agent.link.parent}", config=LASTING)
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is back")
    agent.fence(0)
    until(agent, "False Fenced", "True NoRepairNeeded")
    assert history(agent, REPAIR) == {"True"}
    plugin.kill()
    until(agent, "Unknown PluginNotRunning", "Unknown PluginNotRunning")
    agent.until_event("n1", "PluginNotRunning", "not running")
    node.start_plugin(f"--agent-dir={agent.link.parent}", config=LASTING)
    until(agent, "False Fenced", "True NoRepairNeeded")


def test_conflicts_that_do_not_end_are_logged(agent):
    agent.serve()
    agent.api.refuse = {"/nodes/n1/status": 409}
    agent.start(*BOTH)
    eventually(lambda: f"condition {REPAIR} is not set" in agent.log(), "the agent warns")
    agent.api.refuse = {}
    until(agent, "True NoFaults", "True NoRepairNeeded")
    assert agent.log().count(f"condition {REPAIR} is not set") == 1


def test_a_pod_that_is_stopped_leaves_no_true(agent):
    plugin = agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    plugin.stop()
    agent.stop()
    until(agent, "Unknown PluginNotRunning", "Unknown PluginNotRunning")


@pytest.mark.parametrize(("wait", "machine", "repair"), [
    ("0s", {}, "False"), ("1h", {}, "Unknown"), ("0s", {"files": True}, "Unknown"),
    ("0s", {"on_bus": False}, "Unknown")], ids=["stays away", "may come", "not installed", "no GPU"])
def test_a_plugin_that_ends_without_a_driver(agent, node, wait, machine, repair):
    agent.write()  # from before the reboot
    assert without_driver(agent, node, **machine).process.wait(LIMIT_S) == 1
    agent.start(*BOTH, f"--repair-driver-wait={wait}")
    until(agent, "False DriverUnavailable", f"{repair} DriverUnavailable")
    agent.until_event("n1", "DriverUnavailable", "driver cannot be reached")
    assert history(agent, "GPUHealthy") == {"False"} and history(agent, REPAIR) == {repair}


def test_a_plugin_that_waits_for_its_driver(agent, node):
    agent.start(*BOTH)
    without_driver(agent, node, "--fail-on-init-error=false")
    until(agent, "False DriverUnavailable", "Unknown DriverUnavailable")
    assert "True" not in history(agent, "GPUHealthy") | history(agent, REPAIR)
    node.sim("driver back")
    until(agent, "True NoFaults", "True NoRepairNeeded")


def test_a_driver_that_was_unloaded_asks_for_no_repair_until_it_fails_after_a_boot(agent, node):
    plugin = agent.serve()
    agent.start(*BOTH, "--repair-driver-wait=0s")
    until(agent, "True NoFaults", "True NoRepairNeeded")
    node.sim("driver gone")
    eventually(lambda: "driverError" in (agent.link.parent / "plugin.json").read_text(), "the plugin has tried again")
    until(agent, "False DriverUnavailable", "Unknown DriverUnavailable")
    plugin.stop()
    assert node.start_plugin(f"--agent-dir={agent.link.parent}").process.wait(LIMIT_S) == 1
    eventually(lambda: "the plugin has exited" in conditions(agent)[REPAIR]["message"], "the agent sees its end")
    assert "False" not in history(agent, REPAIR)
    node.sim("boot")
    assert node.start_plugin(f"--agent-dir={agent.link.parent}").process.wait(LIMIT_S) == 1
    until(agent, "False DriverUnavailable", "False DriverUnavailable")


@pytest.mark.parametrize(("label", "during", "after"), [
    ("gpu-driver-upgrade-state", "pod-restart-required", "upgrade-done"),
    ("gpu.deploy.device-plugin", "paused-for-driver-upgrade", "true")])
def test_an_upgrade_by_the_operator_asks_for_no_repair_also_after_a_boot(agent, node, label, during, after):
    agent.api.put(NODE, labels={f"nvidia.com/{label}": during})
    without_driver(agent, node, "--fail-on-init-error=false")
    agent.start(*BOTH, "--repair-driver-wait=0s")
    until(agent, "False DriverUnavailable", "Unknown DriverUpgrade")
    assert history(agent, REPAIR) == {"Unknown"}
    agent.api.put(NODE, labels={f"nvidia.com/{label}": after})
    until(agent, "False DriverUnavailable", "False DriverUnavailable")


@pytest.mark.parametrize(("how", "reason"), [("--hang", "GpuHangs"), ("--error 999", "DriverError")])
def test_a_gpu_that_does_not_answer_for_long_asks_for_a_repair(agent, node, how, reason):
    agent.serve(quick(watchdog="2s"))
    agent.start(*BOTH)
    node.sim(f"function --function nvmlDeviceGetTemperature --gpu 1 {how}")
    until(agent, f"False {reason}", "True NoRepairNeeded")
    agent.start(*BOTH, "--repair-driver-wait=6s")
    until(agent, f"False {reason}", f"False {reason}")


def test_a_drain_asks_for_a_repair_only_at_its_deadline(agent, node):
    agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    (gpu,) = node.allocate(1, pod="train")["devices"]
    node.sim(f"set --gpu {gpu} --recovery-action 4")
    until(agent, "False RecoveryAction", "True NoRepairNeeded")
    agent.until_event("n1", "RecoveryAction", "GPU")
    node.write_config(quick(evictionDelay="8s"))
    until(agent, "False RecoveryAction", "False RecoveryAction")
    (fault,) = node.plugins[0].conditions(reason="RecoveryAction")
    assert conditions(agent)[REPAIR]["lastTransitionTime"] >= fault["evictAt"]


def test_a_reboot_that_does_not_bring_the_driver_keeps_false(agent, node):
    plugin = without_driver(agent, node, "--fail-on-init-error=false")
    agent.start(*BOTH, "--repair-driver-wait=0s")
    until(agent, "False DriverUnavailable", "False DriverUnavailable")
    agent.stop()
    plugin.stop()
    node.sim("boot")
    before = conditions(agent)[REPAIR] | {"message": "ndp: before the reboot"}
    agent.api.put(NODE, status={"conditions": [before]})
    node.start_plugin(f"--agent-dir={agent.link.parent}", "--fail-on-init-error=false", config=LASTING)
    agent.start(*BOTH)
    eventually(lambda: conditions(agent)[REPAIR] != before, "the new agent has set the condition")
    assert conditions(agent)[REPAIR]["lastTransitionTime"] == before["lastTransitionTime"]
    node.sim("driver back")
    until(agent, "True NoFaults", "True NoRepairNeeded")

    agent.stop()
    agent.api.put(NODE, status={"conditions": [before]})  # as after a driver that hung
    node.sim("driver gone")
    eventually(lambda: "driverError" in (agent.link.parent / "plugin.json").read_text(), "an upgrade has begun")
    agent.start(*BOTH)
    until(agent, "False DriverUnavailable", "Unknown DriverUnavailable")


@pytest.mark.long
def test_a_node_at_rest_writes_nothing(agent, node):
    def written():
        files = {file.name: (file.stat().st_ino, file.stat().st_mtime_ns) for file in agent.link.parent.glob("*.json")}
        return files, [each for each in agent.api.requests if not each.startswith("GET")]

    agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    agent.api.put(NODE, labels={CONFIG: "a"})
    agent.until_linked("a")
    eventually(agent.published, "the labels are published")
    eventually(lambda: '"pods"' in (agent.link.parent / "plugin.json").read_text(), "the pods are counted")
    before = written()
    assert "plugin.json" in before[0]
    for beat in range(10):
        agent.api.put(NODE, labels={CONFIG: "a", "beat": str(beat)})
        node.until_called("nvmlDeviceGetTemperature", 24)
    agent.api.put(NODE, labels={CONFIG: "b"})
    agent.until_linked("b")
    assert written() == before


def test_another_writer_is_a_warning(agent, node):
    def write(*kinds, **fields):
        with agent.api.changed:
            kept = [each for each in conditions(agent).values() if each["type"] not in kinds]
            agent.api.put(NODE, status={"conditions": kept + [{"type": kind, **fields} for kind in kinds if fields]})

    agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    write(REPAIR, status="True", reason="Theirs", message="all is well")
    agent.until_event("n1", "ConditionHasOtherWriter", REPAIR)
    node.xid(1, 79)
    until(agent, "False Xid79", "True Theirs")
    agent.until_event("n1", "Xid79", "GPU 1")
    assert history(agent, REPAIR) == {"True"}
    write(REPAIR)
    until(agent, "False Xid79", "False Xid79")
    # As the agent of a new pod whose plugin does not start.
    write("GPUHealthy", status="Unknown", reason="PluginNotRunning", message="")
    until(agent, "False Xid79", "False Xid79")


def test_an_outdated_verdict_does_not_replace_that_of_the_other_pod(agent, node):
    """During an upgrade, the new agent reads its plugin's report at once, and the old one after a pause."""
    agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    healthy = conditions(agent)["GPUHealthy"]
    agent.fence(0)
    until(agent, "False Fenced", "True NoRepairNeeded")
    node.ndp("health", "unfence", "0")
    eventually(lambda: "Fenced" not in (agent.link.parent / "node.json").read_text(), "the plugin has reported")
    with agent.api.changed:
        agent.api.put(NODE, status={"conditions": [healthy | {"message": "of the new pod"}, conditions(agent)[REPAIR]]})
        start = len(agent.api.events)
    eventually(lambda: conditions(agent)["GPUHealthy"]["message"] == healthy["message"], "it has read the report")
    assert "Fenced" not in json.dumps([each for _, _, path, each in agent.api.events[start:] if path == NODE])


def test_a_refused_request_for_a_repair_is_not_repeated_after_the_cure(agent, node):
    def writes():
        return sum(each.startswith(f"PATCH {NODE}/status") for each in agent.api.requests)

    agent.serve()
    node.sim("set --recovery-action -1")
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    agent.api.refuse["/status"] = 500
    before = writes()
    node.xid(0, 48)
    eventually(lambda: writes() >= before + 2, "the writes are refused")
    agent.fence(1)
    node.ndp("health", "clear", "0")
    eventually(lambda: "Xid48" not in (agent.link.parent / "node.json").read_text(), "the plugin reports the cure")
    with agent.api.changed:
        del agent.api.refuse["/status"]
        agent.api.put(NODE)  # a write that is already on its way now conflicts
    until(agent, "False Fenced", "True NoRepairNeeded")
    assert history(agent, REPAIR) == {"True"}


def test_a_refused_request_for_a_repair_does_not_shorten_the_drain_of_another_gpu(agent, node):
    def writes():
        return sum(each.startswith(f"PATCH {NODE}/status") for each in agent.api.requests)

    agent.serve()
    (held,) = node.allocate(1, pod="train")["devices"]
    idle = int(held == node.uuid(0))
    node.sim(f"set --gpu {idle} --recovery-action -1")
    agent.start(f"--repair-condition={REPAIR}")
    eventually(lambda: conditions(agent)[REPAIR]["status"] == "True", "the condition is set")
    agent.api.refuse["/status"] = 500
    before = writes()
    node.xid(idle, 48)
    eventually(lambda: writes() > before, "the write is refused")
    node.sim(f"set --gpu {held} --recovery-action 4")
    report = agent.link.parent / "node.json"
    eventually(lambda: "RecoveryAction" in report.read_text(), "the plugin reports the drain")
    node.ndp("health", "clear", str(idle))
    eventually(lambda: "Xid48" not in report.read_text(), "the plugin reports the cure")
    agent.fence(idle)
    agent.until_event("n1", "Fenced", "GPU")
    with agent.api.changed:
        del agent.api.refuse["/status"]
        # The agent's next write shows in the message, and one that is already on its way conflicts.
        agent.api.put(NODE, status={"conditions": [conditions(agent)[REPAIR] | {"message": "ndp: outdated"}]})
    eventually(lambda: conditions(agent)[REPAIR]["message"] != "ndp: outdated", "the agent writes again")
    assert history(agent, REPAIR) == {"True"}


def test_a_false_that_outlasts_the_plugin_is_restored(agent, node):
    """Only the condition itself remembers the fault."""
    plugin = agent.serve()
    agent.start(*BOTH)
    node.xid(1, 79)
    until(agent, "False Xid79", "False Xid79")
    plugin.kill()
    until(agent, "Unknown PluginNotRunning", "False Xid79")
    agent.api.put(NODE, status={"conditions": [conditions(agent)["GPUHealthy"]]})
    until(agent, "Unknown PluginNotRunning", "False Xid79")


def test_a_type_of_the_kubelet_is_refused(agent):
    done = subprocess.run([BIN / "ndp-kube", "agent", f"--agent-dir={agent.link.parent}", "--node-name=n1",
                           f"--kubeconfig={agent.api.kubeconfig}", "--namespace=gpu", "--pod-name=ndp-1",
                           "--repair-condition=Ready"], capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert done.returncode != 0 and '"Ready" is not a free type' in done.stderr


@pytest.mark.parametrize("reason", ["GpuMissing", "GpuUnreadable"])
def test_a_new_node_whose_driver_shows_no_gpu_is_not_replaced(agent, node, reason):
    node.up("pcie-t4")
    for gpu in node.gpus():
        if reason == "GpuMissing":
            node.sim(f"gpu --gpu {gpu['uuid']} --remove")
        put_on_bus(node, gpu["pci"], "nvidia")
    node.sim("function --function nvmlDeviceGetHandleByIndex_v2 --error no-permission")
    node.start_kubelet()
    node.start_plugin(f"--agent-dir={agent.link.parent}")
    agent.start(*BOTH, "--repair-driver-wait=0s")
    until(agent, f"False {reason}", "Unknown DriverUnavailable")
    assert history(agent, REPAIR) == {"Unknown"}


@pytest.mark.long
def test_after_a_failed_reset_false_keeps_its_time_until_the_gpu_works(agent, node):
    plugin = agent.serve()
    smi = Smi(node)
    working = smi.script.read_text()
    smi.script.write_text(working.replace("cd ", '[ "$3" = --gpu-reset ] && exit 3\ncd ', 1))
    node.xid(0, 48)
    plugin.until_unhealthy(node.uuid(0))
    node.ndp("reset", "0", ok=False)
    eventually(lambda: "ResetFailed" in (agent.link.parent / "node.json").read_text(), "the failure is reported")
    agent.start(*BOTH)
    until(agent, "False Xid48", "False Xid48")
    first = conditions(agent)[REPAIR]
    node.ndp("reset", "0", ok=False)
    plugin.kill()
    until(agent, "Unknown PluginNotRunning", "False Xid48")
    assert conditions(agent)[REPAIR] == first
    smi.script.write_text(working)
    node.start_plugin(f"--agent-dir={agent.link.parent}", config=LASTING)
    until(agent, "False Xid48", "False Xid48")
    node.ndp("reset", "0")
    until(agent, "True NoFaults", "True NoRepairNeeded")


@pytest.mark.long
@pytest.mark.parametrize("is_automatic", [False, True])
def test_a_reset_that_waits_for_nvml_is_remembered_by_the_next_pod(agent, node, is_automatic):
    """VerdictsTest has the timeout, which takes at least three minutes."""
    def written(name):
        return json.loads((agent.link.parent / name).read_text())

    plugin = agent.serve(quick())
    node.sim("set --recovery-action -1")
    Smi(node)
    node.xid(0, 48)
    plugin.until_unhealthy(node.uuid(0))
    node.ndp("release")
    config = quick(recovery={"autoReset": is_automatic})
    node.write_config(config)
    eventually(lambda: written("plugin.json").get("resetsGpus", False) == is_automatic, "the file is in use")
    node.sim("function --function nvmlInitWithFlags --error 9")
    node.ndp("resume")
    if not is_automatic:
        node.ndp("reset", "0", "--no-wait")
    eventually(lambda: "ResetWaits" in (agent.link.parent / "node.json").read_text(), "the reset waits")
    agent.start(*BOTH)
    until(agent, "False DriverUnavailable", "Unknown ResetWaits")

    plugin.stop()
    agent.stop()
    node.start_plugin(f"--agent-dir={agent.link.parent}", *WAIT_WITH_ENVVAR, config=config)
    eventually(lambda: not written("node.json")["gpus"], "it knows no GPU")
    before = conditions(agent)[REPAIR]["message"]
    node.sim("function --function nvmlInitWithFlags --error unknown")
    agent.start(*BOTH)
    eventually(lambda: conditions(agent)[REPAIR]["message"] != before, "the new agent names the other error")
    until(agent, "False DriverUnavailable", "Unknown ResetWaits")
    node.sim("function --function nvmlInitWithFlags --ok")
    until(agent, "True NoFaults", "True NoRepairNeeded")


@pytest.mark.long
def test_a_slow_start_is_not_a_dead_plugin(agent, node):
    node.up()
    node.sim("function --function nvmlInitWithFlags --latency 24s")
    node.start_kubelet()
    node.start_plugin(f"--agent-dir={agent.link.parent}")
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    assert history(agent, "GPUHealthy") == {"True"}


@pytest.mark.long
def test_a_plugin_that_cannot_write_its_report_is_not_healthy(agent, node):
    agent.serve()
    agent.start(*BOTH)
    until(agent, "True NoFaults", "True NoRepairNeeded")
    report = agent.link.parent / "node.json"
    eventually(lambda: report.unlink() or report.mkdir() or True, "the file cannot be replaced")
    node.xid(1, 79)
    until(agent, "Unknown PluginNotRunning", "Unknown PluginNotRunning")
    assert node.plugins[0].get("/readyz")[0] == 503
    report.rmdir()
    until(agent, "False Xid79", "False Xid79")
