"""Sharing by time-slicing: replicas, names and limits."""

from support.sim.node import GPU, quick

DEV = "nvidia.com/gpu.dev"


def shared(fail=False, **entry):
    return {"sharing": {"timeSlicing": {"failRequestsGreaterThanOne": fail, "resources": [{"name": GPU} | entry]}}}


def test_gpus_are_shared_while_the_plugin_runs(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin("--enable-resource-naming", config=quick())
    node.wait_for(capacity=2, allocatable=2)
    uuids = [node.uuid(0), node.uuid(1)]

    def gpus_of(ids):
        return {id.split("::")[0] for id in ids}

    # A pod has a GPU as a whole.
    held = node.allocate(1, pod="whole")["devices"][0]
    node.write_config(quick() | shared(replicas=2))
    plugin.until_unhealthy(f"{held}::1", "HeldByPod")
    node.wait_for(allocatable=2)
    node.do("release", pod="whole")
    node.wait_for(allocatable=4)

    replicas = [f"{uuids[1]}::1", f"{uuids[0]}::1", f"{uuids[1]}::0"]
    response = node.do("raw-allocate", resource=GPU, devices=replicas)["response"]
    assert response["envs"] == dict.fromkeys(["NVIDIA_VISIBLE_DEVICES", "NDP_VISIBLE_DEVICES"], ",".join(uuids))
    assert len(gpus_of(node.do("preferred", resource=GPU, count=2)["devices"])) == 2

    # Another process on the GPU would lock out all other containers.
    node.sim("set --gpu 1 --compute-mode exclusive")
    plugin.until_unhealthy(f"{uuids[1]}::0", "ComputeExclusive")
    node.wait_for(allocatable=2)
    node.sim("set --gpu 1 --compute-mode default")
    node.wait_for(allocatable=4)

    packed = {"flags": {"plugin": {"sharedDevicesAllocationPolicy": "packed"}}}
    node.write_config(quick() | packed | shared(replicas=3, fail=True))
    node.wait_for(allocatable=6)
    assert len(gpus_of(node.do("preferred", resource=GPU, count=3)["devices"])) == 1
    refused = node.ask("allocate", resource=GPU, count=2, pod="greedy")
    assert not refused["ok"] and "failRequestsGreaterThanOne" in refused["error"] and GPU in refused["error"]

    node.write_config(quick() | shared(replicas=4, rename=DEV, devices=[0]))
    node.wait_for(DEV, capacity=4, allocatable=4)
    node.wait_for(GPU, allocatable=1)
    assert gpus_of(device["id"] for device in node.resources()[DEV]["devices"]) == {uuids[0]}
