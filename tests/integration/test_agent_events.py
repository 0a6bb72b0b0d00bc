"""Faults of the simulated machine become events, through the real plugin and `ndp-kube agent`."""

import json
import time

from support.api.agent import EVENTS, FEATURE, NODE, agent
from support.sim.node import WAIT_WITH_ENVVAR, eventually, quick
from support.sim.pci import put_on_bus

__all__ = ["agent"]


def until_condition(agent, status):
    return eventually(lambda: [each for each in agent.api.objects[NODE]["status"]["conditions"]
                               if each["status"] == status], f"GPUHealthy is {status}")[0]


def test_faults_become_events(agent, node):
    api = agent.api
    plugin = agent.serve()
    node.allocate(8, pod="train")
    node.xid("2,5", 48)
    for gpu in (2, 5):  # until then, the next step may change
        plugin.until_unhealthy(node.uuid(gpu), "RecoveryAction")
    faults = [plugin.until_unhealthy(node.uuid(gpu), "Xid48") for gpu in (2, 5)]
    file = agent.link.parent / "node.json"
    eventually(lambda: file.read_text().count('"Xid48"') == 2, "both are in the report")
    agent.start_as_in_chart("--node-condition")
    text = " | ".join(f"GPU {each['index']}: {each['message']}. Next step: {each['nextStep']}" for each in faults)
    text = text.replace("ndp reset", "kubectl ndp node n1 reset")
    for name in ["n1", "train"]:
        assert agent.until_event(name, "Xid48", "GPU 2") == (1, "Warning", text)
    assert api.objects[f"{EVENTS}/n1.xid48"]["involvedObject"] == {
        "apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "n1"}
    assert api.objects[f"{EVENTS}/train.xid48"]["involvedObject"] == {
        "apiVersion": "v1", "kind": "Pod", "name": "train", "uid": "train", "namespace": "default"}
    condition = until_condition(agent, "False")
    assert condition["reason"] == "Xid48" and condition["message"] == text and condition["lastTransitionTime"]
    eventually(lambda: FEATURE in api.objects, "it has looked for the owners of its labels")

    # A restart reports nothing again.
    before = len(api.requests)
    agent.start_as_in_chart()
    eventually(lambda: f"GET {EVENTS}/train.xid48" in api.requests[before:], "it looks")
    node.sim("set --gpu 2 --recovery-action 0")
    eventually(lambda: plugin.reasons(node.uuid(2))[0]["nextStep"].startswith("none"), "no poll has the old action")
    node.ndp("health", "clear", "2")
    assert agent.until_event("n1", "Recovered", "GPU") == (1, "Normal", "GPU 2: Healthy again")
    assert agent.events()["n1", "Xid48"][0] == agent.events()["train", "Xid48"][0] == 1
    node.xid(3, 48)
    assert agent.until_event("n1", "Xid48", "GPU 3:", "GPU 5:")[0] == 2
    assert [each for each in api.requests if "/pods" in each] == []


def test_an_xid_of_an_old_kernel_record_is_an_event(agent, node):
    plugin = agent.serve()
    agent.fence(0, "reported long ago")
    node.xid(1, 48)
    file = agent.link.parent / "node.json"
    eventually(lambda: "Xid48" in file.read_text(), "the plugin reports it")
    report = json.loads(file.read_text())
    plugin.stop()
    for condition in report["conditions"]:
        condition["since"] = "2020-01-01T00:00:00Z"
    file.write_text(json.dumps(report))
    agent.start()
    agent.until_event("n1", "Xid48", "GPU 1")
    assert list(agent.events()) == [("n1", "Xid48")]


def test_a_gpu_has_recovered_only_when_the_kubelet_has_it_as_healthy(agent, node):
    agent.serve()
    node.sim("set --gpu 1 --compute-mode prohibited")
    node.wait_for(allocatable=7)
    agent.fence(1, "benchmark")
    agent.fence(5, "burnt connector")
    agent.start("--node-condition")
    agent.until_event("n1", "Fenced", "GPU 1: fenced: benchmark", "GPU 5: fenced: burnt connector")
    for gpu in "15":
        node.ndp("health", "unfence", gpu)
    assert agent.until_event("n1", "Recovered", "5") == (1, "Normal", "GPU 5: Healthy again")
    node.sim("set --gpu 1 --compute-mode default")
    agent.until_event("n1", "Recovered", "GPU 1: Healthy again")
    until_condition(agent, "True")


def test_a_gpu_that_is_missing_after_a_boot_is_an_event(agent, node):
    node.up()
    address = node.gpus()[5]["pci"]
    node.sim("gpu --gpu 5 --remove")
    put_on_bus(node, address, "nvidia")
    node.start_kubelet()
    plugin = node.start_plugin(f"--agent-dir={agent.link.parent}", config={"health": {"grace": "300ms"}})
    agent.start("--node-condition")
    (missing,) = eventually(lambda: plugin.conditions(reason="GpuMissing"), "the plugin misses it")
    agent.until_event("n1", "GpuMissing", missing["message"])
    eventually(lambda: until_condition(agent, "False")["reason"] == "GpuMissing", "it is the node's condition")


def test_a_storm_of_faults_is_no_storm_of_requests(agent, node):
    agent.serve()
    agent.start()
    eventually(lambda: FEATURE in agent.api.objects, "it runs")
    file, reports = agent.link.parent / "node.json", []
    for gpu in range(2):
        agent.fence(gpu, f"storm{gpu}")
        eventually(lambda gpu=gpu: f"storm{gpu}" in file.read_text(), "the plugin reports it")
        reports.append(file.read_text())
    before = len(agent.api.requests)
    for change in range(300):
        file.with_suffix(".new").write_text(reports[change % 2])
        file.with_suffix(".new").rename(file)
        time.sleep(0.01)
    node.xid(7, 48)
    agent.until_event("n1", "Xid48", "GPU 7:")
    assert len(agent.api.requests) - before < 20


def test_a_lasting_hardware_warning_is_one_event_and_heat_is_none(agent, node):
    plugin = agent.serve(quick(degraded={"memory": "warn"}))
    node.sim("set --gpu 1 --unrepairable 1")
    node.sim("set --gpu 2 --clock-reasons 96")  # both bits for heat
    node.sim("set --gpu 3 --memory-used 9000")
    file = agent.link.parent / "node.json"
    for reason in "MemoryUnrepairable", "HardwareSlowdown", "ThermalSlowdown", "LeftoverMemory":
        eventually(lambda reason=reason: plugin.conditions(reason=reason) and reason in file.read_text(), reason)
    agent.start_as_in_chart()
    assert agent.until_event("n1", "MemoryUnrepairable", "GPU 1", "replacement")[1] == "Warning"
    agent.start_as_in_chart()
    agent.fence(7, "later")
    agent.until_event("n1", "Fenced", "later")
    assert {reason: each[0] for (_, reason), each in agent.events().items()} == {"MemoryUnrepairable": 1, "Fenced": 1}


def test_a_fence_from_the_file_names_its_gpu_with_and_without_nvml(agent, node):
    file = node.dir / "fences.yaml"
    config = {"health": {"fencesFile": str(file)}}
    plugin = agent.serve(config)
    uuid = node.uuid(2)
    node.xid(2, 95)
    plugin.until_unhealthy(uuid)
    plugin.stop()
    file.write_text("- {index: 2, reason: burnt}")
    node.sim("function --function nvmlInitWithFlags --error 9")
    node.start_plugin(f"--agent-dir={agent.link.parent}", *WAIT_WITH_ENVVAR, config=config)
    agent.start()
    agent.until_event("n1", "Fenced", f"fenced: burnt ({uuid})")
    time.sleep(1)  # the times of events have whole seconds
    node.sim("function --function nvmlInitWithFlags --ok")
    agent.until_event("n1", "Fenced", "GPU 2: fenced: burnt. ")
