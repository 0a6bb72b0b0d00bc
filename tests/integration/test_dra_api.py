"""Which API a node uses, and that no GPU goes through both. Each change waits 10 s for pods on their way."""

import os
import shutil
import socket

import pytest
from simdra import Dra, results
from simnode import GPU, eventually
from test_dra import prepared
from test_mig_layouts import until_condition

HELD = ["unhealthy=HeldByPod:NoSchedule"]


def up(node, **cluster):
    node.up("dgx-h100", "--gpus", "3")
    node.start_kubelet()
    return Dra(node, **cluster)


def healthy(node):
    return {each["id"] for each in node.resources().get(GPU, {}).get("devices", []) if each["health"] == "Healthy"}


def test_a_node_that_lacks_something_keeps_the_device_plugin(node):
    dra = up(node, usable=False, problem="the API server has no resource.k8s.io/v1")
    plugin = dra.start("--api=dra", config={})
    until_condition(plugin, "DraUnavailable", "no resource.k8s.io/v1")
    dra.say(kubeletVersion="v1.33.5")
    until_condition(plugin, "DraUnavailable", "v1.33.5")
    (node.root / "etc/containerd").mkdir(parents=True)
    (node.root / "etc/containerd/config.toml").write_text("version = 2\n")
    dra.say(containerRuntimeVersion="containerd://1.7.27")
    until_condition(plugin, "NoCdiInRuntime", "1.7.27")
    dra.say(api="device-plugin")
    eventually(lambda: not plugin.conditions(), "the label wins")
    node.wait_for(allocatable=3)
    assert len(node.lists()) == 1 and plugin.get("/readyz")[0] == 200
    assert not list(dra.registry.iterdir()) and not list(node.kubelet_dir.glob(".ndp-claims*")) and not dra.devices()


@pytest.mark.long
def test_each_gpu_changes_sides_when_its_holders_have_ended(node):
    dra = up(node)
    plugin = dra.start()
    node.wait_for(allocatable=3)
    (uuid,) = node.allocate(1, pod="old")["devices"]
    dra.say(api="dra")
    node.wait_for(allocatable=0)
    assert plugin.conditions(reason="ApiChanging") or dra.devices()

    plugin.kill()
    plugin = dra.start()
    dra.register()
    held = eventually(lambda: dra.devices() and dra.name_of(uuid), "the slices come")
    free, other = (name for name in dra.devices() if name != held)
    assert dra.taints() == {held: HELD} and not healthy(node)
    node.wait_for(endpoints=1, capacity=1)  # so that the old pod can restart
    assert "through the device plugin" in dra.refusal("thief", held)
    assert dra.prepare("a", free) == prepared("a", free)
    claimed = dra.devices()[free]["attributes"]["uuid"]["string"]
    node.do("release", pod="old", keep_checkpoint=True)
    eventually(lambda: not dra.taints(), "the GPU of the old pod follows")
    assert dra.prepare("b", held) == prepared("b", held)
    dra.unprepare("b")

    dra.say(api="device-plugin")
    eventually(lambda: len(healthy(node)) == 2, "the free GPUs go back", pause=0.1)
    assert node.unhealthy() == {claimed} and not dra.read("slices")["wanted"]
    assert "ResourceClaim" in node.ask("raw-allocate", resource=GPU, devices=[claimed])["error"]
    assert "does not use DRA" in dra.refusal("late", other)

    # After a reboot the claim keeps its GPU, also if the agent has lost its rights.
    plugin.kill()
    node.wait_for(endpoints=0)
    shutil.rmtree(node.dir / "cdi")
    node.sim("boot", "--order", "1,2,0")
    dra.say(usable=False, api="device-plugin")
    lists = len(node.lists())
    dra.start()
    dra.register()
    assert dra.prepare("a") == prepared("a", free)
    node.wait_for(allocatable=2)
    assert node.unhealthy() == {claimed} and len(node.lists()) == lists + 1
    dra.unprepare("a")
    node.wait_for(allocatable=3)
    eventually(lambda: not list(dra.registry.iterdir()), "the socket goes")


@pytest.mark.long
def test_of_two_instances_only_one_hands_out_gpus(node):
    new = up(node)
    old = node.start_plugin()
    node.wait_for(allocatable=3)
    new.start("--api=dra")
    new.register()
    until_condition(new.plugin, "ApiChanging", "no other GPU plugin")
    assert new.plugin.get("/readyz")[0] == 200  # or else a rollout would never end the old one
    assert "no other GPU plugin" in new.refusal("early", "gpu-0") and not new.devices()
    (uuid,) = node.allocate(1, pod="last")["devices"]
    old.stop()
    eventually(lambda: new.devices() and new.taints() == {new.name_of(uuid): HELD}, "DRA has the others")
    free, other = (name for name in new.devices() if name not in new.taints())

    # An upgrade while the old pod runs. The agent has not said yet that the label wins.
    newer = Dra(node, "agent2")
    (newer.agent / "dra-cluster.json").unlink()
    newer.start()
    newer.register()
    eventually(lambda: "waiting for the agent" in newer.plugin.get("/readyz")[1], "it waits")
    call = newer.call("Prepare", "a")
    newer.say(api="dra")
    newer.answer(a={"results": results(free)})
    assert call.outcomes() == {"a": prepared("a", free)} and not healthy(node)
    eventually(lambda: newer.devices() and newer.taints() == new.taints(), "both agree")

    claimed = new.devices()[free]["attributes"]["uuid"]["string"]
    newer.say(api="device-plugin")
    eventually(lambda: len(healthy(node)) == 2, "the GPUs without a claim go back", pause=0.1)
    assert claimed not in healthy(node)
    assert "no other GPU plugin" in new.refusal("b", other)
    eventually(lambda: not new.devices(), "the other instance gives up its slices")


@pytest.mark.parametrize("rival", ["plugins_registry/gpu.nvidia.com-reg.sock", "kubelet/nvidia-gpu.sock"])
def test_it_gives_out_nothing_beside_nvidias_plugins(node, rival):
    dra = up(node)
    plugin = dra.serve()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(node.dir / ".rival"))
        listener.listen()
        os.rename(node.dir / ".rival", node.dir / rival)
        assert until_condition(plugin, "OtherPlugin")["blocks"]
        if "registry" in rival:
            eventually(lambda: not dra.socket.exists() and not dra.read("slices")["wanted"], "it leaves")
            assert plugin.get("/readyz")[0] == 503
        else:
            eventually(lambda: len(dra.taints()) == 3, "all are tainted")
            assert "does not know claims" in dra.refusal("a", "gpu-0")
        assert not healthy(node)
