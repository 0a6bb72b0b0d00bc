"""Resets and MIG changes beside a monitor. The tests start and stop it, as its DaemonSet would."""

import json
import os
import re
import signal
import subprocess

import pytest

from support.api.agent import NODE, agent
from support.sim.dra import Dra, results
from support.sim.monitor import Monitor
from support.sim.node import GPU, UIDS, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import Instance
from support.sim.reset import show_process
from support.sim.smi import Smi

__all__ = ["agent"]

DEPLOY = "nvidia.com/gpu.deploy."
OWN = "nvidia.com/ndp.pause-monitors"
RUNNING = {DEPLOY + "dcgm-exporter": "true", DEPLOY + "dcgm": "false", DEPLOY + "dcgm-dra": "paused-for-driver-upgrade",
           DEPLOY + "device-plugin": "true", DEPLOY + "client": "true"}
PAUSED = RUNNING | {DEPLOY + "dcgm-exporter": "paused-for-ndp", OWN: "paused-for-ndp"}
STEP = f"kubectl label node n1 --overwrite {DEPLOY}dcgm-exporter=false"
PAUSE = "--pause-monitors"
AUTO = {"health": {"recovery": {"autoReset": True}}}
MIG = "nvidia.com/mig-7g.40gb"


@pytest.fixture
def monitor(node):
    node.up("dgx-a100", "--gpus", "2")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")  # the driver closes at once
    made = Monitor(node)
    yield made
    made.stop()


def start_plugin(agent, *args, config=None):
    return agent.node.start_plugin(f"--agent-dir={agent.link.parent}", "--node-name=n1", *args, config=config or {})


def serve(agent, *args, config=None):
    agent.api.put(NODE, labels=RUNNING)
    agent.start(*args)
    agent.node.start_kubelet()
    return start_plugin(agent, *args, config=config)


def layout(name, strategy="mixed"):
    return {"flags": {"migStrategy": strategy}, "mig": {"layout": name}}


def labels(agent):
    found = agent.api.objects[NODE]["metadata"]["labels"]
    return {name: value for name, value in found.items() if name.startswith((DEPLOY, OWN))}


def until_labels(agent, wanted):
    eventually(lambda: labels(agent) == wanted, f"the node has {wanted}")


def until(plugin, reason, *words):
    return eventually(lambda: plugin.conditions(*words, reason=reason), f"{reason} {words}", pause=0.1)[0]


def said(node, *args, ok=True):
    return " ".join(node.ndp(*args, ok=ok).split())


@pytest.mark.long
def test_no_reset_begins_and_all_name_the_monitor_and_the_steps(agent, node, monitor):
    monitor.start()
    smi = Smi(node)
    node.sim("set --gpu 0 --recovery-action 1")
    plugin = serve(agent, config=AUTO)
    node.wait_for(capacity=2, allocatable=1)
    until(plugin, "AutoResetSkipped")
    for text in [said(node, "status"), said(node, "reset", "1", "--dry-run", ok=False),
                 said(node, "reset", "1", ok=False), agent.until_event("n1", "ResetFailed", "GPU 1")[2],
                 agent.until_event("n1", "AutoResetSkipped", "GPU 0")[2]]:
        assert "40, dcgm-exporter" in text and STEP in text and STEP.replace("false", "true") in text
        assert "agent.pauseMonitors" in text
    for text in [node.ndp("status"), node.ndp("reset", "1", "--dry-run", ok=False), node.ndp("reset", "1", ok=False)]:
        assert f"\n    {STEP} {DEPLOY}dcgm=false\n" in text, "it can be pasted"
    assert node.ndp("status").count(STEP) == node.ndp("status", "0").count(STEP) == 1
    node.wait_for(allocatable=1)
    assert agent.until_event("n1", "Recovered", "GPU")[2] == "GPU 1: Healthy again"
    assert not smi.calls() and labels(agent) == RUNNING
    monitor.stop()
    node.wait_for(allocatable=2)


@pytest.mark.long
@pytest.mark.parametrize(("strategy", "resource"), [("mixed", MIG), ("single", GPU)])
def test_a100s_stay_offered_until_the_monitor_has_gone(agent, node, monitor, strategy, resource):
    monitor.start()
    plugin = serve(agent, config=layout("all-disabled", strategy))
    node.wait_for(allocatable=2)
    node.write_config(layout("all-7g.40gb", strategy))
    agent.until_event("n1", "MigChangeBlocked", "GPU 0, 1", "40, dcgm-exporter", STEP)
    assert {each["health"] for sent in node.lists() for each in sent["devices"]} == {"Healthy"}
    assert "nvmlDeviceSetMigMode" not in node.calls()
    monitor.stop()
    eventually(lambda: plugin.status()["migLayout"]["state"] == "success", "the layout is there", pause=0.1)
    node.wait_for(resource, allocatable=2)


def test_a_monitor_is_found_if_the_driver_has_its_own_directory(node):
    KINDS["GKE with Container-Optimized OS"].up(node)
    own = node.dir / "container"  # which has no processes of the node
    own.mkdir()
    subprocess.run(["cp", "-a", "proc", "sys", "dev", "dev.list", own], cwd=node.root, check=True)
    show_process(node, 2, "kthreadd")
    show_process(node, 40, "dcgm-exporter", *(f"/dev/nvidia{minor}" for minor in range(4)))
    Instance(node, "device-plugin", "--device-list-strategy=auto", f"--host-root={own}").serve(len(node.gpus()))
    assert "40, dcgm-exporter" in said(node, "reset", "0", "--dry-run", ok=False)


def test_a100s_are_offered_again_after_a_monitor_that_cannot_be_seen(agent, node, monitor):
    monitor.start(visible=False)
    serve(agent, config=layout("all-7g.40gb") | {"rescanInterval": "1h"})
    agent.until_event("n1", "MigModePending", STEP)
    node.wait_for(allocatable=2)


@pytest.mark.long
def test_a_pause_begins_after_the_last_pod_and_ends_after_the_reset(agent, node, monitor):
    monitor.start()
    smi = Smi(node)
    plugin = serve(agent, PAUSE)
    node.wait_for(allocatable=2)
    plan = said(node, "reset", "0", "--dry-run")
    assert all(words in plan for words in ["pause monitoring", OWN, DEPLOY + "dcgm-exporter", "40, dcgm-exporter"])
    (gpu,) = node.allocate(1, pod="train")["devices"]
    eventually(lambda: any(each["inUse"] for each in plugin.status()["gpus"]), "the plugin sees the pod")
    node.ndp("reset", gpu, "--no-wait")
    until(plugin, "ResetWaits", "pod train")
    assert not plugin.conditions(reason="MonitorsPaused")
    node.do("release", pod="train", keep_checkpoint=True)
    until_labels(agent, PAUSED)
    until(plugin, "ResetWaits", "for monitoring")
    assert not smi.calls()
    monitor.stop()
    until_labels(agent, RUNNING)
    assert [worked for _, worked in smi.resets()] == [True]
    node.wait_for(allocatable=2)


@pytest.mark.long
def test_without_proc_a_reset_is_repeated_until_the_monitor_has_gone(agent, node, monitor):
    monitor.start(visible=False)
    smi = Smi(node)
    plugin = serve(agent, PAUSE)
    node.wait_for(allocatable=2)
    node.ndp("reset", "0", "--no-wait")
    eventually(lambda: "-pm 1" in smi.calls(), "the first try has failed")
    assert labels(agent) == PAUSED
    monitor.stop()
    until_labels(agent, RUNNING)
    assert smi.resets()[-1][1] and "ResetFailed" not in plugin.log()


@pytest.mark.long
def test_a_layout_pauses_the_monitor(agent, node, monitor):
    monitor.start()
    serve(agent, PAUSE, config=layout("all-disabled"))
    node.wait_for(allocatable=2)
    (node.dir / "next.yaml").write_text(json.dumps(layout("all-7g.40gb")))
    assert "would pause monitoring" in said(node, "config", "diff", str(node.dir / "next.yaml"))
    node.write_config(layout("all-7g.40gb"))
    until_labels(agent, PAUSED)
    monitor.stop()
    node.wait_for(MIG, allocatable=2)
    until_labels(agent, RUNNING)


@pytest.mark.long
@pytest.mark.parametrize("step", ["wait", "-pm 0", "--gpu-reset", "-pm 1"])
def test_no_kill_leaves_a_pause(agent, node, monitor, step):
    monitor.start()
    smi = Smi(node)
    hold = smi.hold(step)
    node.sim("set --gpu 0 --recovery-action 1")
    plugin = serve(agent, PAUSE, config=AUTO)
    try:
        until_labels(agent, PAUSED)
        if step != "wait":
            monitor.stop()
            smi.until_held()
        agent.stop()
        until_labels(agent, RUNNING)
        agent.start(PAUSE)
        until_labels(agent, PAUSED)
        agent.close()
        agent.process = None
        agent.start("--label-node")  # the option was turned off meanwhile
        until_labels(agent, RUNNING)
        agent.start(PAUSE)
        until_labels(agent, PAUSED)
        plugin.kill()
        until_labels(agent, RUNNING)
    finally:
        hold.unlink()


@pytest.mark.long
def test_the_agent_repeats_a_pause_that_was_undone_and_ends_an_old_one(agent, node, monitor):
    monitor.start()
    node.sim("set --gpu 0 --recovery-action 1")
    plugin = serve(agent, PAUSE, config=AUTO)
    for count in range(1, 4):
        eventually(lambda n=count: agent.log().count("monitoring is paused") == n, "the agent has paused")
        agent.api.put(NODE, labels=RUNNING)  # as a second agent does
    agent.stop()

    agent.api.put(NODE, labels=RUNNING | {OWN: "by-hand"})
    agent.start(PAUSE)
    until_labels(agent, PAUSED | {OWN: "by-hand"})
    plugin.process.send_signal(signal.SIGSTOP)  # it hangs, and keeps its lock
    os.waitpid(plugin.process.pid, os.WUNTRACED)
    file = agent.link.parent / "node.json"
    file.with_suffix(".new").write_text(re.sub(r'("since": ?")\d{4}', r"\g<1>2001", file.read_text()))
    file.with_suffix(".new").rename(file)
    until_labels(agent, RUNNING | {OWN: "by-hand"})
    plugin.kill()


@pytest.mark.long
def test_a_claim_with_admin_access_is_a_monitor(node, monitor):
    smi = Smi(node)
    dra = Dra(node)
    plugin = dra.serve("--dra-admin-access", "--dcgm-metrics", config=quick())
    call = dra.call("Prepare", "monitor")
    dra.answer(monitor={"results": results("gpu-0", "gpu-1", adminAccess=True),
                        "pods": [{"name": "pod-monitor", "uid": UIDS[0]}]})
    assert isinstance(call.outcomes()["monitor"], list)
    dra.prepare("job", "gpu-0")
    eventually(lambda: 'pod="pod-job"' in plugin.get("/metrics")[1], "the load has the job's name")
    assert "pod-monitor" not in plugin.get("/metrics")[1]
    status = plugin.status()
    assert "1 free" in status["summary"] and [each["inUse"] for each in status["resources"]] == [1]
    assert sorted(each["pods"] for each in status["gpus"]) == [[], ["ns/pod-job"]]
    (free,) = [each["uuid"] for each in status["gpus"] if not each["pods"]]
    assert "these pods monitor the GPU: ns/pod-monitor" in said(node, "reset", free, ok=False)
    assert not smi.calls()
