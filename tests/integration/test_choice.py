"""Which GPUs a pod gets, and the warnings for pods that do not get what they expect."""

import pytest

from support.sim.node import GPU, eventually, quick

BIG, SMALL = "nvidia.com/mig-3g.40gb", "nvidia.com/mig-1g.10gb"


@pytest.mark.parametrize("policy", ["distributed", "packed", "spread"])
def test_any_warning_puts_a_gpu_last_also_if_all_have_another_one(node, policy):
    node.up("dgx-h100", "--gpus", "4")
    node.partition(2, "3g.40gb*2")
    node.partition(3, "3g.40gb*2")
    node.sim("set --event-types 0")
    node.sim("set --gpu 0 --remap-pending 1")
    node.sim("set --gpu 2 --retired-pending 1")
    node.start_kubelet()
    sharing = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}
    plugin = node.start_plugin("--mig-strategy=mixed", f"--shared-devices-allocation-policy={policy}",
                               config=quick(watchdog="60s") | sharing)
    node.wait_for(allocatable=4)
    node.wait_for(BIG, allocatable=4)
    eventually(lambda: len(plugin.conditions()) == 6, "each GPU has a warning, and two have another one")
    assert sorted(node.allocate(2, pod="a")["devices"]) == [f"{node.uuid(1)}::{n}" for n in range(2)]
    assert set(node.allocate(2, BIG, pod="b")["devices"]) == {mig["uuid"] for mig in node.gpus()[3]["mig"]}
    assert node.allocate(1, pod="c")["devices"] == [f"{node.uuid(0)}::0"]


@pytest.mark.parametrize("policy,gpus", [("distributed", 1), ("spread", 2)])
def test_only_spread_gives_a_pod_the_busy_gpu_too(node, policy, gpus):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    node.start_plugin(config={"flags": {"plugin": {"sharedDevicesAllocationPolicy": policy}},
                              "sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4}]}}})
    node.wait_for(allocatable=8)
    node.ndp("health", "fence", "1", "--reason=test")
    node.wait_for(allocatable=4)
    node.allocate(3, pod="busy")
    node.ndp("health", "unfence", "1")
    node.wait_for(allocatable=8)
    assert len({share.split("::")[0] for share in node.allocate(2, pod="two")["devices"]}) == gpus


@pytest.mark.parametrize("strategy", ["envvar", "cdi-cri"])
def test_two_resources_in_one_container_have_a_warning_if_they_conflict(node, strategy):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "3g.40gb,1g.10gb*2")
    node.start_kubelet()
    config = {"flags": {"migStrategy": "mixed"}}
    plugin = node.start_plugin(f"--device-list-strategy={strategy}", config=config)
    node.wait_for(BIG, allocatable=1)
    node.wait_for(SMALL, allocatable=2)
    node.allocate(1, SMALL, pod="other")
    node.allocate(1, BIG, pod="both")
    node.allocate(1, SMALL, pod="both")
    eventually(lambda: sum(each["inUse"] for each in plugin.status()["resources"]) == 3, "all are in use")
    if strategy == "cdi-cri":
        assert plugin.conditions() == []
        return
    [found] = eventually(lambda: plugin.conditions("a container of pod both"), "the conflict is found", pause=0.2)
    assert plugin.conditions() == [found] and found["reason"] == "ResourcesConflict" and not found["blocks"]
    assert f"{SMALL} and {BIG} each set NVIDIA_VISIBLE_DEVICES" in found["message"]
    node.do("release", pod="both")
    eventually(lambda: plugin.conditions() == [], "it ends with the pod")
