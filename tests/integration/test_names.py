"""Names by pattern, and which GPUs the configuration excludes."""

import pytest

from support.sim.node import GPU, eventually

T4, A100 = "nvidia.com/t4", "nvidia.com/a100"


def names(**patterns):
    return {"resources": {"gpus": [{"pattern": f"*{model}*", "name": name} for model, name in patterns.items()]}}


@pytest.mark.long
def test_what_a_pod_holds_is_not_handed_out_under_its_new_name(node):
    node.up("mixed")
    node.start_kubelet()
    plugin = node.start_plugin("--enable-resource-naming", config={})
    node.wait_for(GPU, capacity=4, allocatable=4)
    held = set(node.allocate(3, pod="old")["devices"])
    node.write_config(names(T4="t4", A100="a100"))
    free = {T4: 2, A100: 2}
    for gpu in node.gpus():
        if gpu["uuid"] in held:
            free[T4 if "T4" in gpu["name"] else A100] -= 1
    for name, count in free.items():
        node.wait_for(name, capacity=2, allocatable=count)
    assert len(plugin.conditions(GPU, reason="HeldByPod")) == 3
    # The last list has come: with each one the kubelet writes its checkpoint.
    node.wait_for(GPU, capacity=3, allocatable=0)
    assert {device["id"] for device in node.resources()[GPU]["devices"]} == held
    # The checkpoint names a pod that has ended until another one gets a device. So the plugin asks the kubelet.
    node.do("release", pod="old", keep_checkpoint=True)
    node.wait_for(T4, allocatable=2)
    node.wait_for(A100, allocatable=2)

    def registration():
        return {each["name"]: each["registration"] for each in plugin.status()["resources"]}[T4]

    # Another name for one resource leaves the other one alone.
    before, lists = registration(), len(node.lists(T4))
    node.write_config(names(T4="t4", A100="big"))
    node.wait_for("nvidia.com/big", allocatable=2)
    node.wait_for(A100, allocatable=0)
    assert registration() == before and len(node.lists(T4)) == lists


@pytest.mark.long
def test_an_excluded_gpu_is_neither_offered_nor_watched(node):
    node.up("mixed")
    node.start_kubelet()
    plugin = node.start_plugin(config={})
    node.wait_for(GPU, capacity=4, allocatable=4)
    held = node.allocate(4, pod="all")["devices"]
    excluded = node.uuid(1)
    node.write_config({"devices": {"exclude": [1]}})
    node.wait_for(GPU, capacity=4, allocatable=3)
    assert excluded in held and plugin.device(excluded)["reason"] == "HeldByPod"
    assert "devices.exclude[0]" in plugin.status()["gpus"][1]["excluded"]

    def heard():
        node.xid("0,1", 61)
        return node.uuid(0) in node.unhealthy()

    eventually(heard, "a fault of GPU 0 is heard", pause=0.1)
    assert not plugin.conditions(gpu=excluded)
    node.do("release", pod="all")
    eventually(lambda: node.resources()[GPU]["capacity"] == 3, "it leaves the list when the pod has ended")

    node.write_config({"devices": {"include": ["*H100*"]}})
    eventually(lambda: len(plugin.status()["notOffered"]) == 4, "no GPU is left")
    assert plugin.get("/readyz")[0] == 200
    node.write_config({})
    node.wait_for(GPU, capacity=4, allocatable=3)
