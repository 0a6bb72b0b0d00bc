"""Which API a node uses, and that no GPU goes through both. Each change waits 10 s for pods on their way."""

import json
import shutil
import signal

import pytest

from support.sim.both_apis import HELD, claims, healthy, listening, prepare_as_nvidia, up
from support.sim.claims import prepared
from support.sim.dra import Dra, results
from support.sim.mig_layouts import until_condition
from support.sim.node import GPU, eventually


def test_a_node_that_lacks_something_keeps_the_device_plugin(node):
    dra = up(node, usable=False, problem="the API server has no resource.k8s.io/v1")
    plugin = dra.start("--api=dra", config={})
    until_condition(plugin, "DraUnavailable", "no resource.k8s.io/v1")
    dra.say(kubeletVersion="v1.33.5")
    until_condition(plugin, "DraUnavailable", "v1.33.5")
    dra.say(containerRuntimeVersion="containerd://1.7.26")
    until_condition(plugin, "NoCdiInRuntime", "keeps the device plugin", "cannot tell")
    (node.root / "etc/containerd").mkdir(parents=True)
    (node.root / "etc/containerd/config.toml").write_text("version = 2\n")
    dra.say(containerRuntimeVersion="containerd://1.7.27")
    until_condition(plugin, "NoCdiInRuntime", "1.7.27")
    dra.say(api="device-plugin")
    eventually(lambda: not plugin.conditions(), "the label wins")
    node.wait_for(allocatable=3)
    assert len(node.lists()) == 1 and plugin.get("/readyz")[0] == 200
    assert not list(dra.registry.iterdir()) and not list(node.kubelet_dir.glob(".ndp-claims*")) and not dra.devices()


def test_an_administrator_can_say_that_the_runtime_has_cdi(node):
    dra = up(node, containerRuntimeVersion="containerd://1.7.27-k3s1")
    plugin = dra.serve("--device-list-strategy=cdi-cri")
    assert dra.prepare("a", "gpu-0") == prepared("a", "gpu-0") and not plugin.conditions(blocks=True)
    assert "hooks" not in dra.cdi_file("a").read_text()  # the node has no toolkit


def test_claims_that_nvidias_driver_has_prepared_hold_their_gpus(node):
    dra = up(node)
    text = prepare_as_nvidia(dra, "theirs", "gpu-1")
    plugin = dra.serve()
    assert claims(plugin) == [[], ["theirs"], []]
    assert "the claim theirs still holds gpu-1" in dra.refusal("a", "gpu-1")
    assert dra.cdi_file("theirs").read_text() == text
    dra.unprepare("theirs")
    assert dra.prepare("a", "gpu-1") == prepared("a", "gpu-1") and not dra.cdi_file("theirs").exists()


@pytest.mark.long
def test_the_device_plugin_waits_for_nvidias_driver_and_its_claims(node):
    dra = up(node)
    prepare_as_nvidia(dra, "ends", "gpu-0")
    with listening(node):
        plugin = dra.start()
        assert until_condition(plugin, "OtherPlugin")["blocks"]
        node.wait_for(capacity=3, allocatable=0)
        prepare_as_nvidia(dra, "stays", "gpu-1")
        dra.cdi_file("ends").unlink()
    eventually(lambda: healthy(node) == {node.uuid(0), node.uuid(2)}, "the free GPUs are offered", pause=0.1)
    dra.register()
    dra.unprepare("stays")
    node.wait_for(allocatable=3)


@pytest.mark.long
def test_claims_that_have_ended_under_another_driver_are_forgotten(node):
    dra = up(node)
    plugin = dra.serve()
    for uid, device in ("ended", "gpu-0"), ("runs", "gpu-1"):
        dra.prepare(uid, device)
    with listening(node):
        eventually(lambda: not dra.socket.exists(), "it leaves")
    dra.register()
    dra.answer(ended={"error": "not found", "absent": "gone"}, runs={"results": results("gpu-1")})

    def only_one_is_left():
        gone = {"error": "not found", "absent": "gone"}
        asked = [each["request"] for each in dra.read("asked")["claims"] if each["uid"] == "ended"]
        dra.write("answers", {"answers": [{"request": each, "uid": "ended"} | gone for each in asked]})
        return claims(plugin) == [[], ["ns/runs"], []]

    eventually(lambda: "inDoubt" not in json.loads((node.kubelet_dir / ".ndp-claims").read_text())["claims"][-1],
               "it has taken the answers")
    eventually(only_one_is_left, "only the claim that runs is left", pause=0.2)
    assert dra.prepare("new", "gpu-0") == prepared("new", "gpu-0") and not dra.cdi_file("ended").exists()
    assert dra.prepare("runs") == prepared("runs", "gpu-1")


def test_a_pod_that_cannot_end_claims_is_not_ready(node):
    dra = up(node)
    dra.serve()
    dra.prepare("a", "gpu-0")
    dra.plugin.stop()
    dra.registry.rmdir()
    plugin = dra.start()
    until_condition(plugin, "DraUnavailable", "pods with claims cannot terminate")
    eventually(lambda: "cannot terminate" in plugin.get("/readyz")[1], "it is not ready")


@pytest.mark.long
def test_a_pod_of_another_device_plugin_blocks_all_gpus_until_it_ends(node):
    node.kubelet_dir.mkdir()
    entry = {"PodUID": "old", "ContainerName": "main", "ResourceName": GPU, "DeviceIDs": {"-1": ["nvidia0"]}}
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text(
        json.dumps({"Data": {"PodDeviceEntries": [entry], "RegisteredDevices": {}}, "Checksum": 0}))
    dra = up(node)
    plugin = dra.serve()
    assert list(dra.taints().values()) == [HELD] * 3 and plugin.conditions("HeldByPod", "nvidia0")
    assert not healthy(node)
    node.do("release", pod="old", keep_checkpoint=True)
    eventually(lambda: not dra.taints(), "the kubelet writes that the pod has ended", 120, pause=0.1)
    assert dra.prepare("a", "gpu-0") == prepared("a", "gpu-0")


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
    eventually(lambda: "waiting for the agent" in newer.plugin.get("/readyz")[1], "it waits")
    newer.say(api="dra")
    newer.register()
    assert newer.prepare("a", free) == prepared("a", free) and not healthy(node)
    eventually(lambda: newer.devices() and newer.taints() == new.taints(), "both agree")

    claimed = new.devices()[free]["attributes"]["uuid"]["string"]
    newer.say(api="device-plugin")
    eventually(lambda: len(healthy(node)) == 2, "the GPUs without a claim go back", pause=0.1)
    assert claimed not in healthy(node)
    assert "no other GPU plugin" in new.refusal("b", other)
    eventually(lambda: not new.devices(), "the other instance gives up its slices")


def test_a_rival_that_came_just_before_the_agents_answer_is_noticed_first(node):
    dra = up(node)
    plugin = dra.serve()
    call = dra.call("Prepare", "a")
    dra.question("a")
    plugin.signal(signal.SIGSTOP)  # so that it learns of both at once
    with listening(node, "kubelet/nvidia-gpu.sock"):
        dra.answer(a={"results": results("gpu-0")})
        plugin.signal(signal.SIGCONT)
        until_condition(plugin, "OtherPlugin")
        eventually(lambda: not dra.read("asked")["claims"], "it has taken the answer")
        assert not dra.cdi_file("a").exists() and plugin.metric("ndp_prepares_total") == 0
        dra.unprepare("a")
        assert "unprepared meanwhile" in call.outcomes()["a"]


@pytest.mark.parametrize("rival", ["plugins_registry/gpu.nvidia.com-reg.sock", "kubelet/nvidia-gpu.sock"])
def test_it_gives_out_nothing_beside_nvidias_plugins(node, rival):
    dra = up(node)
    plugin = dra.serve()
    with listening(node, rival):
        assert until_condition(plugin, "OtherPlugin")["blocks"]
        if "registry" in rival:
            eventually(lambda: not dra.socket.exists() and not dra.read("slices")["wanted"], "it leaves")
            assert plugin.get("/readyz")[0] == 503
        else:
            eventually(lambda: len(dra.taints()) == 3, "all are tainted")
            assert "does not know claims" in dra.refusal("a", "gpu-0")
        assert not healthy(node)
