"""The plugin as a DRA driver: its devices, its claims, and what it does with a bad agent."""

import fcntl
import json
import os
import shutil
import subprocess
import time

import pytest

from support.sim.claims import prepared, serve
from support.sim.dra import DRA, EVICT_ANY_AGE, Call, Dra, fields, results, text
from support.sim.mig_layouts import on, own, profiles, until_condition
from support.sim.node import BIN, LIMIT_S, eventually, needs_real_root, quick
from support.sim.service import start_service
from support.sim.smi import Smi

CONFIG = {"apiVersion": "resource.nvidia.com/v1beta1", "kind": "GpuConfig"}


def values(entries):
    return {name: next(iter(value.values())) for name, value in entries.items()}


def until_health(stream, device, health):
    while (now := stream.health().get(device, ("", "")))[0] != health:
        pass
    return now[1]


def test_a_claim_gets_its_gpus_and_gives_them_back(node):
    node.up("dgx-h100", "--gpus", "4")
    pci = node.gpus()[1]["pci"]
    link, real = node.root / "sys/bus/pci/devices" / pci, node.root / "sys/devices/pci0000:10/0000:10:01.0" / pci
    real.parent.mkdir(parents=True)
    link.rename(real)
    link.symlink_to(os.path.relpath(real, link.parent))
    dra = Dra(node)
    plugin = dra.serve(config={"devices": {"exclude": [{"index": 3}]}})
    assert (text(dra.info, 1), text(dra.info, 2), fields(dra.info, 4)[0]) == (
        "DRAPlugin", "gpu.nvidia.com", b"v1.DRAPlugin")
    assert list(dra.devices()) == ["gpu-0", "gpu-1", "gpu-2"] and not list(node.kubelet_dir.glob("*.sock"))
    eventually(lambda: "nvlinkGroup" in dra.devices()["gpu-1"]["attributes"], "the links are read")
    assert values(dra.devices()["gpu-1"]["attributes"]).items() >= {
        "type": "gpu", "uuid": node.uuid(1), "architecture": "Hopper", "cudaComputeCapability": "9.0.0",
        "resourceName": "nvidia.com/gpu", "nvlinkGroup": 0, "resource.kubernetes.io/pciBusID": pci,
        "resource.kubernetes.io/pcieRoot": "pci0000:10"}.items()
    slices = (dra.agent / "dra-slices.json").stat()

    assert dra.prepare("a", "gpu-0", "gpu-2") == prepared("a", "gpu-0", "gpu-2")
    assert dra.prepare("a") == prepared("a", "gpu-0", "gpu-2")
    assert dra.nodes("a") == ["/dev/nvidia0", "/dev/nvidia2"]
    common = json.loads(dra.cdi_file("a").read_text())["containerEdits"]
    assert "hooks" not in common and "NVIDIA_VISIBLE_DEVICES=void" in common["env"]
    assert "/usr/lib64/libcuda.so.1" in [mount["containerPath"] for mount in common["mounts"]]
    assert "/dev/nvidiactl" in [each["path"] for each in common["deviceNodes"]]

    gpu = eventually(lambda: (first := plugin.named_status()["gpus"][0])["pods"] and first, "the claim is a holder")
    assert (gpu["pods"], gpu["claims"], gpu["inUse"]) == (["ns/pod-a"], ["ns/a"], 1)
    assert plugin.metric("ndp_gpu_claims", claim="a") == plugin.metric("ndp_prepares_total") == 2
    assert plugin.status()["resources"][0]["inUse"] == 2 and plugin.metric("ndp_dra") == 1
    assert "ns/a" in node.ndp("status", "0") and "uid-a" in plugin.get("/")[1]
    assert "Dynamic Resource Allocation" in node.ndp("status")
    assert "free and Healthy: 1" in node.ndp("topology", "--request=2", ok=False)
    doctor = subprocess.run([BIN / "ndp", "doctor", *plugin.command[2:5]], capture_output=True, text=True, check=False)
    assert "prepared claims: 1" in doctor.stdout

    assert "the claim a still holds gpu-2" in dra.refusal("b", "gpu-1", "gpu-2")
    assert "does not advertise gpu-3; delete the pod" in dra.prepare("b", "gpu-3")
    waiting = dra.call("Prepare", "b")
    dra.answer(b={"results": results("gpu-2")})
    for _ in range(2):
        dra.unprepare("a")
    assert waiting.outcomes() == {"b": prepared("b", "gpu-2")} and not dra.cdi_file("a").exists()
    dra.cdi_file("b").unlink()
    eventually(dra.cdi_file("b").exists, "the file is written again")
    assert (dra.agent / "dra-slices.json").stat().st_mtime_ns == slices.st_mtime_ns

    plugin.stop()
    assert not list(dra.registry.iterdir())
    assert "ns/b is still prepared" in node.ndp("cleanup", f"--cdi-spec-dir={node.dir / 'cdi'}", ok=False)
    node.ndp("cleanup", "--force", f"--cdi-spec-dir={node.dir / 'cdi'}")
    assert not dra.cdi_file("b").exists() and not list(node.kubelet_dir.glob(".ndp-claims*"))


def test_with_the_toolkit_a_claim_gets_its_hooks(node):
    node.up("dgx-h100", "--gpus", "1")
    (node.root / "usr/bin/nvidia-ctk").write_text("create-symlinks update-ldcache")
    (node.root / "usr/bin/nvidia-ctk").chmod(0o755)
    dra = Dra(node)
    dra.serve("--dra-admin-access")
    assert dra.prepare("a", "gpu-0") == prepared("a", "gpu-0")
    assert dra.prepare("admin", "gpu-0", adminAccess=True) == prepared("admin", "gpu-0")
    spec = json.loads(dra.cdi_file("a").read_text())
    hooks = [hook for part in [spec, *spec["devices"]] for hook in part["containerEdits"]["hooks"]]
    assert {hook["args"][2] for hook in hooks} == {"create-symlinks", "update-ldcache"}


def test_a_bad_answer_fails_only_its_claim(node):
    dra, plugin = serve(node)
    one = results("gpu-1")
    bad = {
        "gone": ({"error": "not found\x1b[2J" + "é" * 5000}, "cannot read it: not found\\x1b"),
        "other": ({"uid": "another", "results": one}, "for the UID"),
        "path": ({"results": results("../../dev/sda")}, "is not the name of a device"),
        "unknown": ({"results": results("gpu-9")}, "does not have gpu-9"),
        "pool": ({"results": results("gpu-1", pool="n2")}, 'pool "n2"'),
        "admin": ({"results": results("gpu-1", adminAccess=True)}, "--dra-admin-access"),
        "many": ({"results": one * 5000}, "more than 32"),
        "kind": ({"results": 7}, "results"),
        "mps": ({"results": one, "configs": [{"parameters": CONFIG | {"sharing": {"strategy": "MPS"}}}]}, '"MPS"'),
    }
    call = dra.call("Prepare", "good", "../x", *bad)
    dra.answer(good={"results": results("gpu-0")}, **{uid: answer for uid, (answer, _) in bad.items()})
    outcomes = call.outcomes()
    assert outcomes.pop("good") == prepared("good", "gpu-0") and "is not a UID" in outcomes.pop("../x")
    assert {uid: why for uid, why in outcomes.items() if bad[uid][1] not in why} == {} and len(outcomes) == len(bad)
    assert [file.name for file in (node.dir / "cdi").iterdir()] == [dra.cdi_file("good").name]

    # None of these files counts, and the claim waits for a good one.
    call = dra.call("Prepare", "late")
    answer = {"request": dra.question("late"), "uid": "late", "results": results("gpu-3")}
    whole = json.dumps({"version": 1, "answers": [answer]})
    (node.dir / "secret").write_text(whole)
    (dra.agent / "link").symlink_to(node.dir / "secret")
    os.mkfifo(dra.agent / "pipe")
    for content in [{"answers": [answer | {"request": "stale"}]}, {"version": 2, "answers": [answer]}, whole[:-9],
                    whole + " " * (3 << 20), "[" * 100000, dra.agent / "link", dra.agent / "pipe"]:
        if isinstance(content, os.PathLike):
            content.rename(dra.agent / "dra-answers.json")
        else:
            dra.write("answers", content)
        assert dra.prepare("good") == prepared("good", "gpu-0")  # this takes an update
    assert "answers" in dra.refusal("silent")
    dra.answer(late={"results": results("gpu-2")})
    assert call.outcomes() == {"late": prepared("late", "gpu-2")}

    given_up = dra.call("Prepare", "given-up")
    dra.question("given-up")
    dra.unprepare("given-up")
    assert "unprepared meanwhile" in given_up.outcomes()["given-up"]
    eventually(lambda: not dra.read("asked")["claims"], "no question is left")
    assert not list(Call(dra.socket, DRA + "NodePrepareResources", b"\xff\xff").messages)
    assert not list(Call(dra.socket, DRA + "Nothing").messages)
    assert not plugin.conditions(blocks=True)


def test_a_fault_is_a_taint_and_reaches_the_pods(node):
    dra, plugin = serve(node, *EVICT_ANY_AGE, config={"health": {"recovery": {"holdOff": "1h"}}})
    node.await_events()
    dra.prepare("a", "gpu-1")
    streams = [dra.watch("v1"), dra.watch("v1alpha1")]
    for stream in streams:
        assert stream.health() == {f"gpu-{n}": ("Unknown", "") for n in range(4)}
        until_health(stream, "gpu-1", "Healthy")
    node.xid(1, 48)
    node.ndp("health", "fence", "2", "--reason=test")
    expected = {"gpu-1": ["xid=48:NoExecute"], "gpu-2": ["unhealthy=Fenced:NoSchedule"]}
    eventually(lambda: dra.taints() == expected, "both are tainted")
    for stream in streams:
        assert until_health(stream, "gpu-1", "Unhealthy").startswith("Xid48: ")

    # The kubelet does not tell of a second pod that shares the claim.
    dra.answer(a={"results": results("gpu-1"), "pods": [{"name": "second", "uid": "uid-2"}]})
    eventually(lambda: [each.get("podNames") for each in json.loads((dra.agent / "node.json").read_text())["conditions"]
                        if each["reason"] == "Xid48"] == [{"uid-2": "ns/second"}], "its pods get events")
    assert "gpu-1 needs a reset" in dra.refusal("a")
    assert "gpu-2 takes no new pods (Fenced: " in dra.refusal("hasty", "gpu-2")
    fenced = [{"key": "gpu.nvidia.com/unhealthy", "value": "Fenced"}]
    assert dra.prepare("tolerant", "gpu-2", tolerations=fenced) == prepared("tolerant", "gpu-2")

    dra.say(publishProblem="forbidden")
    until_condition(plugin, "SlicesNotPublished", "forbidden")


@pytest.mark.parametrize(("evicts", "effect", "other"),
                         [("false", "NoSchedule", "NoExecute"), ("true", "NoExecute", "NoSchedule")])
def test_a_toleration_counts_only_for_its_effect(node, evicts, effect, other):
    health = {"evictionDelay": "0s", "polling": {"interval": "100ms"}}
    dra, _ = serve(node, f"--dra-evict={evicts}", "--dra-evict-min-age=0s", config={"health": health})
    node.sim("set --gpu 1 --remap-failure 1")
    eventually(lambda: dra.taints() == {"gpu-1": [f"unhealthy=RowRemapFailed:{effect}"]}, "it is tainted")
    assert "takes no new pods" in dra.refusal("wrong", "gpu-1", tolerations=[{"exists": True, "effect": other}])
    assert dra.prepare("right", "gpu-1", tolerations=[{"exists": True, "effect": effect}]) == prepared("right", "gpu-1")


def test_the_first_slices_wait_for_the_kubelet(node):
    node.up("dgx-h100", "--gpus", "2")
    dra = Dra(node)
    plugin = dra.start("--api=dra")
    eventually(lambda: plugin.status()["resources"][0]["capacity"] == 2, "it has its devices")
    # Without the file, the agent leaves the slices of another instance as they are.
    assert not (dra.agent / "dra-slices.json").exists()
    dra.register()
    eventually(lambda: len(dra.devices()) == 2, "it offers them")
    # A fault must reach the scheduler also while the kubelet has not found a new socket.
    dra.socket.unlink()
    eventually(lambda: plugin.get("/readyz")[0] != 200, "it is no longer registered")
    node.ndp("health", "fence", "1", "--reason=test")
    eventually(dra.taints, "the GPU is tainted")


def test_a_taint_goes_when_the_gpu_recovers(node):
    dra, _ = serve(node, config=quick())
    node.sim("set", "--gpu", "0", "--temperature", "120")
    eventually(lambda: dra.taints() == {"gpu-0": ["unhealthy=TooHot:NoSchedule"]}, "it is tainted")
    node.sim("clear")
    eventually(lambda: len(dra.devices()) == 4 and not dra.taints(), "the taint goes")


def test_after_a_reboot_claims_have_their_own_gpus(node):
    dra, plugin = serve(node)
    uuids = [node.uuid(n) for n in range(4)]
    for uid, device in ("a", "gpu-0"), ("b", "gpu-1"), ("ended", "gpu-2"):
        dra.prepare(uid, device)
    plugin.kill()
    shutil.rmtree(node.dir / "cdi")
    node.sim("boot", "--order", "3,2,1,0")
    node.sim("driver gone")
    dra.start("--api=dra", "--fail-on-init-error=false", config={"rescanInterval": "300ms"})
    dra.register()
    assert list(dra.registry.iterdir()) == [dra.socket]
    dra.unprepare("ended")
    stream = dra.watch()
    assert stream.health()["gpu-0"][0] == "Unknown"
    call = dra.call("Prepare", "a")
    dra.answer(a={"results": results("gpu-0")})
    node.sim("driver back")
    assert call.outcomes() == {"a": prepared("a", "gpu-0")}
    until_health(stream, "gpu-0", "Healthy")
    assert (dra.nodes("a"), dra.nodes("b")) == (["/dev/nvidia3"], ["/dev/nvidia2"])
    eventually(lambda: [each["attributes"]["uuid"]["string"] for each in dra.devices().values()] == uuids, "same names")
    # It was allocated again while the node was down.
    assert dra.prepare("b", "gpu-3") == prepared("b", "gpu-3") and dra.nodes("b") == ["/dev/nvidia0"]


def test_two_instances_share_the_claims(node):
    old, _ = serve(node)
    new = Dra(node, "agent2")
    new.serve()
    assert new.socket != old.socket
    eventually(lambda: new.devices() == old.devices(), "both want the same slices")
    old.prepare("a", "gpu-0")
    assert new.prepare("a") == prepared("a", "gpu-0")

    calls = {uid: dra.call("Prepare", uid) for uid, dra in (("x", old), ("y", new))}
    old.answer(x={"results": results("gpu-1")})
    new.answer(y={"results": results("gpu-1")})
    (winner,) = eventually(lambda: [uid for uid in calls if old.cdi_file(uid).exists()], "one of them gets it")
    assert calls.pop(winner).outcomes() == {winner: prepared(winner, "gpu-1")}
    ((loser, call),) = calls.items()
    assert "still holds" in new.refusal("z", "gpu-1") and not old.cdi_file(loser).exists()
    new.unprepare(winner)
    assert call.outcomes() == {loser: prepared(loser, "gpu-1")}
    eventually(lambda: not old.cdi_file(winner).exists(), "its file is gone")


def with_successor(node):
    old, _ = serve(node)
    new = Dra(node, "agent2")
    new.serve()
    return old, new


def stop_during_prepare(dra):
    call = dra.call("Prepare", "a")
    dra.question("a")
    dra.plugin.process.terminate()
    eventually(lambda: " stopping " in dra.plugin.log(), "the signal has arrived")
    return call


@pytest.mark.parametrize("held", [False, True], ids=["for the agent", "for another claim"])
def test_a_call_that_waits_at_sigterm_gets_its_answer(node, held):
    old, new = with_successor(node)
    if held:
        new.prepare("before", "gpu-0")
    stream = old.watch()
    stream.health()
    call = stop_during_prepare(old)
    old.answer(a={"results": results("gpu-0")})
    if held:
        eventually(lambda: "a" not in [each["uid"] for each in old.read("asked")["claims"]], "it has read the answer")
        assert not old.cdi_file("a").exists()
        new.unprepare("before")
    assert old.plugin.process.wait(LIMIT_S) == 0 and not old.socket.exists()
    assert call.outcomes() == {"a": prepared("a", "gpu-0")}
    assert "without an answer" not in old.plugin.log()
    assert new.prepare("a") == prepared("a", "gpu-0") and new.nodes("a") == ["/dev/nvidia0"]


@pytest.mark.parametrize("scene", ["alone", "the newer one", "the older one", "a second signal"])
def test_a_call_that_cannot_be_answered_does_not_keep_the_plugin(node, scene):
    dra = serve(node)[0] if scene == "alone" else with_successor(node)[scene == "the newer one"]
    call = stop_during_prepare(dra)
    if scene == "a second signal":
        dra.plugin.process.terminate()
    assert dra.plugin.process.wait(LIMIT_S) == 0 and not dra.socket.exists()
    assert ("without an answer" in dra.plugin.log()) == (scene == "the older one")
    assert not dra.cdi_file("a").exists()
    call.socket.close()


def test_a_new_instance_takes_no_calls_from_an_old_one_until_it_can_work(node):
    old, _ = serve(node)

    def hidden():
        return eventually(lambda: list(old.registry.glob(".ndp-*")), "its socket is hidden from the kubelet")

    new = Dra(node, "agent2")
    (new.agent / "dra-cluster.json").unlink()
    new.start("--api=dra")
    eventually(lambda: "waiting for the agent" in new.plugin.get("/readyz")[1], "it waits")
    assert hidden() and list(old.registry.glob("*.sock")) == [old.socket]
    new.say()
    new.register()
    new.plugin.stop()

    node.sim("driver gone")
    new.start("--api=dra", "--fail-on-init-error=false")
    eventually(lambda: new.plugin.conditions(), "it has tried the driver")
    assert hidden() and list(old.registry.glob("*.sock")) == [old.socket]
    # Alone, it must let pods end.
    old.plugin.kill()
    new.register()
    new.unprepare("a")


def test_the_mig_devices_of_a_missing_gpu_keep_their_names(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(1, "1g.10gb*2")
    dra = Dra(node)
    dra.serve(*EVICT_ANY_AGE, config={})
    names = set(dra.devices())
    dra.plugin.stop()
    node.sim("gpu", "--gpu", "1", "--remove")
    dra.serve(*EVICT_ANY_AGE, config={})
    assert set(dra.devices()) == names and len(names) == 3
    assert dra.taints() == {name: ["gpu-lost=:NoExecute"] for name in names - {"gpu-0"}}


def test_a_lost_file_loses_no_claim(node):
    dra, plugin = serve(node)
    dra.prepare("a", "gpu-1")
    file = node.kubelet_dir / ".ndp-claims"
    whole = file.read_text()
    for lose in file.unlink, lambda: file.write_text("{"):
        lose()
        eventually(lambda: file.read_text() == whole, "it is written again")
    # Another instance that has the lock may be about to repair it.
    with open(f"{file}.lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        warnings = plugin.log().count("is damaged")
        file.write_text("[")
        eventually(lambda: plugin.log().count("is damaged") > warnings, "it has read the file")
        assert not plugin.conditions(blocks=True) and file.read_text() == "["
    eventually(lambda: file.read_text() == whole, "it is written again")

    for content in '{"version": 1, "claims": 3}', '{"version": 2}':
        plugin.stop()
        file.write_text(content)
        plugin = dra.start()
        assert until_condition(plugin, "HeldByPod")["gpu"] == node.uuid(1)
        assert len(plugin.conditions(blocks=True)) == 1
    assert file.read_text() == content and plugin.conditions("StateNotSaved", "unknown version")


@pytest.mark.long
@needs_real_root
def test_mig_devices_have_nvidias_names_and_a_layout_waits_for_claims(node):
    node.up("dgx-h100", "--gpus", "1")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    node.partition(0, "3g.40gb,1g.10gb,1c.2g.20gb*2")
    dra = Dra(node)
    plugin = dra.serve(config={})
    devices = dra.devices()
    assert sorted(name.rsplit("-ci")[0].rsplit("-", 1)[0] for name in devices) == [
        "gpu-0-mig-1c2g20gb-14", "gpu-0-mig-1c2g20gb-14", "gpu-0-mig-1g10gb-19", "gpu-0-mig-3g40gb-9"]
    name = next(name for name in devices if "1g10gb" in name)
    assert values(devices[name]["attributes"]).items() >= {
        "type": "mig", "profile": "1g.10gb", "parentUUID": node.uuid(0),
        "resourceName": "nvidia.com/mig-1g.10gb"}.items()
    assert values(devices[name]["capacity"])[f"memorySlice{name[-1]}"] == "1"
    assert dra.prepare("a", name) == prepared("a", name)
    assert [each.rstrip("0123456789") for each in dra.nodes("a")].count("/dev/nvidia-caps/nvidia-cap") == 2

    node.write_config(own(node, on("7g.80gb: 1")))
    until_condition(plugin, "MigChangePending", "pod uid-a")
    assert "1g.10gb" in profiles(node)[0]
    dra.unprepare("a")
    eventually(lambda: list(dra.devices()) == ["gpu-0-mig-7g80gb-0-0"] and not dra.taints(), "the layout changes")


@pytest.mark.long
def test_a_layout_waits_until_the_scheduler_has_had_the_taint(node):
    dra, plugin = serve(node, gpus=1, config={})
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    dra.say(published="earlier slices", publishProblem="timeout")
    node.write_config(own(node, on("7g.80gb: 1")))
    eventually(dra.taints, "the plugin wants the taint")
    # Claims in flight get 10 s, and nothing shows that those have passed.
    time.sleep(12)
    assert profiles(node) == [None] and plugin.conditions("SlicesNotPublished")
    dra.say()
    eventually(lambda: profiles(node) == [["7g.80gb"]], "the layout changes", pause=0.5)


@pytest.mark.long
def test_a_reset_waits_for_a_claim_and_a_claim_for_the_reset(node):
    dra, plugin = serve(node, gpus=2, config={"health": {"recovery": {"autoReset": True}}})
    node.await_events()
    smi = Smi(node)
    hold = smi.hold("--gpu-reset")
    dra.prepare("a", "gpu-0")
    node.sim("set --gpu 0 --recovery-action -1")
    node.xid(0, 48)
    until_condition(plugin, "pod uid-a", "reset")
    assert not smi.calls()
    dra.unprepare("a")
    smi.until_held()
    assert "is under way" in dra.refusal("b", "gpu-0")
    call = dra.call("Prepare", "b")
    dra.answer(b={"results": results("gpu-0")})
    hold.unlink()
    assert call.outcomes() == {"b": prepared("b", "gpu-0")}


def test_the_service_serves_and_the_pod_relays(node):
    node.up("dgx-h100", "--gpus", "2")
    dra = Dra(node)
    service = start_service(node)
    # The service has offered the GPUs through the device plugin, but no kubelet has heard of them.
    dra.serve()
    assert dra.prepare("a", "gpu-1") == prepared("a", "gpu-1")
    eventually(lambda: service.status()["gpus"][1].get("claims") == ["a"], "the service has the claim")

    # At a boot it needs no pod.
    for each in dra.plugin, service:
        each.kill()
    shutil.rmtree(node.dir / "cdi")
    node.sim("boot", "--order", "1,0")
    assert start_service(node).status()["usesDra"] and dra.nodes("a") == ["/dev/nvidia0"]
