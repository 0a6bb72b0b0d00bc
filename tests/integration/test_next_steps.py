"""Headlines and next steps fit the trouble that a node or a pod really has."""

import re

import pytest

from support.sim.node import LASTING, eventually, quick
from support.sim.pci import put_on_bus


def flat(text):
    return " ".join(text.split())


def test_the_step_for_a_reset_mentions_pods_only_if_there_are_some(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin(config=LASTING)
    node.wait_for(allocatable=2)
    node.allocate(1, pod="train")
    (held,) = eventually(lambda: [gpu["index"] for gpu in plugin.status()["gpus"] if gpu["pods"]], "the pod is known")
    node.await_events()
    node.xid("0,1", 48)
    node.wait_for(allocatable=0)
    steps = {each["index"]: each["nextStep"] for each in plugin.conditions(reason="Xid48")}
    assert steps[held].startswith("delete its pods, then reset the GPU: ndp reset ")
    assert steps[1 - held].startswith("reset the GPU: ndp reset ") and "pod" not in steps[1 - held]


def test_the_status_counts_xids_but_not_polls(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --gpu 1 --remap-failure 1")
    node.start_kubelet()
    plugin = node.start_plugin(config=LASTING)
    node.await_events()
    node.sim("fault --gpu 0 --xid 48 --count 3")
    eventually(lambda: {each["reason"] for each in plugin.conditions() if each["count"] > 2} >= {
        "Xid48", "RowRemapFailed"}, "both were seen three times")
    assert re.findall(r"\((\w+), \d+ times", flat(node.ndp("status"))) == ["Xid48"]


@pytest.mark.parametrize("driver", ["vfio-pci", "nouveau"])
def test_a_node_for_virtual_machines_is_not_sent_to_its_driver(node, driver):
    node.up("pcie-t4")
    node.start_kubelet()
    node.sim("driver gone")
    for gpu in node.gpus():
        put_on_bus(node, gpu["pci"], driver)
    plugin = node.start_plugin("--wait-for-driver", config=quick())
    (trouble,) = eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "it lacks the driver")
    found = ["vfio" in trouble["message"], "nodeSelector" in trouble["nextStep"], "vfio" in plugin.get("/readyz")[1]]
    assert found == [driver == "vfio-pci"] * 3


def test_a_gpu_that_appears_after_the_start_needs_a_new_pod_first(node):
    early, late, unbound = "0000:e1:00.0", "0000:e2:00.0", "0000:e3:00.0"
    node.up("pcie-t4")
    node.start_kubelet()

    def plug_in(address):
        (node.root / "proc/driver/nvidia/gpus" / address).mkdir()
        put_on_bus(node, address, "nvidia")

    plug_in(early)
    plugin = node.start_plugin(config=quick() | {"rescanInterval": "200ms"})
    node.wait_for(allocatable=4)
    put_on_bus(node, unbound)
    plug_in(late)
    eventually(lambda: len(plugin.conditions(reason="GpuMissing")) == 3, "all are missed")
    found = {each["gpu"]: (each["remedy"], "delete ndp's pod" in each["nextStep"])
             for each in plugin.conditions(reason="GpuMissing")}
    assert found == {early: ("reboot", False), late: ("none", True), unbound: ("reboot", False)}


def test_a_pod_without_a_request_may_see_all_gpus(fleet):
    fleet.add_pod("ml/head", "n1", gpus=0)
    assert "may still see all GPUs" in flat(fleet.run("why", "ml/head"))
    fleet.api.objects["/api/v1/namespaces/ml/pods/head"]["spec"]["runtimeClassName"] = "gvisor"
    assert "all GPUs" not in flat(fleet.run("why", "ml/head"))


def test_a_pod_with_a_fraction_from_another_scheduler_needs_no_request(fleet):
    fleet.add_pod("ml/half", gpus=0, phase="Pending",
                  conditions=[{"type": "PodScheduled", "status": "False", "message": "the queue is over its quota"}])
    pod = fleet.api.objects["/api/v1/namespaces/ml/pods/half"]
    pod["spec"]["schedulerName"] = "kai-scheduler"
    pod["metadata"]["annotations"] = {"gpu-fraction": "0.5"}
    said = flat(fleet.run("why", "ml/half"))
    assert "the queue is over its quota" in said and "kai-scheduler" in said and "limits" not in said
