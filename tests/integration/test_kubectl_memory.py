"""`kubectl ndp` with GPUs that claims share by memory."""

import json

import pytest

from support.api.dra_fleet import DRA, DRIVER, add_claim, add_class, put_slice, row_of, uid_of, why
from support.sim.node import GPU

SHARES = "gpu-memory.ndp.nvidia.com"


@pytest.fixture
def fleet(fleet):
    add_class(fleet, DRIVER)
    add_class_of_shares(fleet, "orValue(false)")
    return fleet


def add_class_of_shares(fleet, test):
    expression = f"device.attributes['{DRIVER}'].?memoryEnforced.{test}"
    fleet.api.put(f"{DRA}/deviceclasses/{SHARES}", spec={"selectors": [{"cel": {"expression": expression}}]})


def add_node(fleet, name, gpus=2, memory="80Gi", enforced=True):
    """`enforced`: None without memory shares."""
    def device(i):
        out = {"name": f"gpu-{i}", "attributes": {"type": {"string": "gpu"}}, "capacity": {"memory": {"value": memory}}}
        if enforced is not None:
            out["allowMultipleAllocations"] = True
            out["attributes"]["memoryEnforced"] = {"bool": enforced}
            out["capacity"]["memory"]["requestPolicy"] = {
                "default": memory, "validRange": {"min": "1Mi", "step": "1Mi"}}
        return out

    fleet.add_node(name, 0, 0, {"nvidia.com/gpu.count": str(gpus)})
    put_slice(fleet, name, [device(i) for i in range(gpus)])


def ask(fleet, memory, of=SHARES, **request):
    add_claim(fleet, "c", deviceClassName=of, capacity={"requests": {"memory": memory}}, **request)
    return why(fleet, "c")


def test_a_claim_that_fits_on_no_single_gpu(fleet):
    add_node(fleet, "n1")
    for name, gpu, memory in ("a", 0, "50Gi"), ("b", 0, "10Gi"), ("d", 1, "50Gi"):
        add_claim(fleet, name, has=[gpu], memory=memory)
    assert row_of(fleet, "n1") == "n1 L4 2 2 2 0 dra"
    for of in SHARES, DRIVER:
        assert ask(fleet, "40Gi", of) == (
            "ml/p: its claim c requests 40Gi of GPU memory, and no single GPU has that much free.\n"
            "  The most that one GPU has free is 30Gi, on gpu-1 of node n1\n"
            "  Together the GPUs have 50Gi free, but a share cannot span GPUs\n"
            "Evidence:\n"
            "  The scheduler says: 0/1 nodes\n"
            "Next step: request at most 30Gi, wait until other pods terminate, or add a node\n")
        assert "1 node has enough free GPU memory, but the pod may not run there" in ask(fleet, "30Gi", of)
    assert "no single GPU" in ask(fleet, str(30 * 2**30 + 1))
    assert "Together" not in ask(fleet, "60G")
    assert "86G of GPU memory, more than any GPU has.\n  The largest has 80Gi\n" in ask(fleet, "86G")
    assert "more than any GPU has" in ask(fleet, "7Ei")
    assert "may not run there" in ask(fleet, "20Gi", count=2)
    assert "Claim c: 25Gi of each of 2 GPUs" in ask(fleet, "25Gi", count=2)
    assert "no node has room for all" in ask(fleet, "1Gi", count=2**62)
    add_claim(fleet, "whole")
    assert f"no node has 1 {DRIVER} free" in why(fleet, "whole")
    add_claim(fleet, "whole", deviceClassName=SHARES)
    assert "requests a whole GPU, and none is free" in why(fleet, "whole")
    add_claim(fleet, "typo", capacity={"requests": {"mem": "1Gi"}})
    assert "the capacity mem, which no device has.\n  The devices have memory\n" in why(fleet, "typo")

    fleet.api.objects["/api/v1/nodes/n1"]["spec"] = {"unschedulable": True}
    assert "is not ready or cordoned" in ask(fleet, "1Gi")
    fleet.api.objects[f"{DRA}/resourceslices/n1-1"]["spec"]["devices"][1]["taints"] = [{"effect": "NoSchedule"}]
    answer = ask(fleet, "30Gi")
    assert "20Gi, on gpu-0" in answer and "Devices with taints, which do not count: 1" in answer


def test_the_requests_of_a_pod_must_fit_together(fleet):
    add_node(fleet, "n1", memory="10Gi")

    def explain(*amounts):
        requests = [{"exactly": {"deviceClassName": SHARES, "capacity": {"requests": {"memory": f"{each}Gi"}}}}
                    for each in amounts]
        fleet.api.put(f"{DRA}/namespaces/ml/resourceclaims/c", spec={"devices": {"requests": requests}})
        return why(fleet, "c")

    assert "no node has room for all that its claims request" in explain(6, 6, 6)
    # They fit only as 5 + 3 + 2 and 4 + 3 + 3.
    assert "may not run there" in explain(5, 4, 3, 3, 3, 2)


def test_a_monitor_waits_for_memory_that_other_claims_have(fleet):
    add_node(fleet, "n1")
    add_claim(fleet, "all", allocationMode="All", adminAccess=True)
    assert "requests all devices" not in why(fleet, "all")
    add_claim(fleet, "a", has=[0], memory="10Gi")
    assert "with dra.memoryShares, a monitor cannot use a claim" in " ".join(why(fleet, "all").split())


def test_memory_shares_that_are_off_or_not_enforced(fleet):
    fleet.add_node("n1")
    assert "need a node that advertises its GPUs by DRA" in ask(fleet, "10Gi")
    add_node(fleet, "n1", gpus=1, enforced=None)
    answer = ask(fleet, "10Gi")
    assert "memory shares are off on all nodes" in answer and "dra.memoryShares=true" in answer
    # Less would not help, and `ndp status` has no condition for GPUs that are divided in another way.
    assert "off on all nodes" in ask(fleet, "100Gi") and "time-slicing or MIG" in answer
    assert "may not run there" in ask(fleet, "10Gi", DRIVER)
    add_claim(fleet, "first", has=[0])
    assert "memory shares are off: it needs a whole GPU, and none that large is free" in ask(fleet, "10Gi", DRIVER)
    add_class(fleet, "mig.nvidia.com")
    fleet.api.objects[f"{DRA}/resourceslices/n1-1"]["spec"]["devices"][0]["attributes"]["type"]["string"] = "mig"
    assert "no MIG device of that size is free" in ask(fleet, "10Gi", "mig.nvidia.com")
    answer = ask(fleet, "100Gi", "mig.nvidia.com")
    assert "more than any MIG device has" in answer and "share" not in answer

    add_node(fleet, "n2", enforced=False)
    answer = ask(fleet, "10Gi")
    assert "only nodes that cannot enforce an amount share their GPUs" in answer and "excludes them: n2\n" in answer
    add_node(fleet, "n1", gpus=1)
    assert "only nodes that cannot enforce an amount have room" in ask(fleet, "10Gi")
    add_class_of_shares(fleet, "hasValue()")
    assert "1 node has enough free GPU memory" in ask(fleet, "10Gi")

    add_node(fleet, "n2", memory="141Gi", enforced=None)
    assert "more than any GPU of its class has" in ask(fleet, "100Gi")
    assert "a free GPU, but without memory shares: n2" in ask(fleet, "10Gi")
    fleet.api.delete(f"{DRA}/deviceclasses/{SHARES}")
    assert "dra.enabled=true, and enable memory shares" in " ".join(ask(fleet, "10Gi").split())


def test_top_shows_memory_by_claim(fleet):
    def gpu(index, shares, *claims):
        return {"index": index, "memoryMiB": 81559, "offered": {GPU: 1}, "use": {"loadPercent": 9},
                "pods": [pod for _, _, pod in claims], "memoryShares": shares,
                "claimMemory": [{"claim": name, "memoryMiB": mib, "pods": [pod]} for name, mib, pod in claims]}

    add_node(fleet, "n1")
    for pod in "ml/llm", "ml/new", "web/embed":
        fleet.add_pod(pod, "n1")
    fleet.add_plugin("n1", gpus=[
        gpu(0, "enforced", ("ml/large", 51200, "ml/llm"), ("web/small", 954, "web/embed")),
        gpu(1, "counted", ("uid-of-claim", 10240, uid_of(fleet, "new"))), gpu(2, "enforced")])
    assert fleet.run("top") == """\
POD        NODE  GPU        IDLE  LOAD  MEMORY           POWER  TEMP
ml/llm     n1    part of 0  -     -     50 GiB claimed   -      -
ml/new     n1    part of 1  -     -     10 GiB claimed   -      -
web/embed  n1    part of 0  -     -     954 MiB claimed  -      -

NODE  GPU  CLAIM         MEMORY     ENFORCED  PODS
n1    0    ml/large      50 GiB     yes       ml/llm
n1    0    web/small     954 MiB    yes       web/embed
n1    0    (free)        29405 MiB  -         -
n1    1    uid-of-claim  10 GiB     no        ml/new
n1    1    (free)        71319 MiB  -         -
"""
    assert "0 (others) 50 GiB" in " ".join(fleet.run("top", "-n", "web").split())
    shown = json.loads(fleet.run("top", "-n", "ml", "-o", "json"))
    assert [pod["claimedMiB"] for pod in shown["pods"]] == [51200, 10240]
    assert [each["index"] for each in shown["sharedGpus"]] == [0, 1]
    assert shown["sharedGpus"][0] == {"node": "n1", "index": 0, "memoryMiB": 81559, "freeMiB": 29405, "enforced": True,
                                      "claims": [{"claim": "ml/large", "memoryMiB": 51200, "pods": ["ml/llm"]}]}
    # The claim stays prepared for a while after its pod has terminated.
    fleet.add_pod("ml/new", "n1", phase="Succeeded", uid=uid_of(fleet, "new"))
    assert "1 uid-of-claim 10 GiB no ml/new" in " ".join(fleet.run("top", "-n", "ml").split())


def test_a_claim_does_not_wait_for_memory_of_broken_gpus(fleet):
    add_node(fleet, "n1")
    add_claim(fleet, "a", has=[0], memory="50Gi")
    devices = fleet.api.objects[f"{DRA}/resourceslices/n1-1"]["spec"]["devices"]
    devices[1]["taints"] = [{"effect": "NoSchedule", "value": "Xid79"}]
    assert "wait until other pods terminate" in ask(fleet, "40Gi")
    for memory in "10Gi", "40Gi":
        step = ask(fleet, memory, count=2).rpartition("Next step")[2]
        assert "repair a node" in step and "wait" not in step
