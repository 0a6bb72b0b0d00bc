"""`ndp service`: when it is ready, and how it shares a node with the plugin's pod."""

import contextlib
import fcntl
import json
import os
import pathlib
import shutil
import socket

import pytest

from support.sim.mig_layouts import MIG, on, own, up
from support.sim.node import eventually, needs_real_root
from support.sim.service import Service, start_service
from support.sim.smi import Smi

SHARED = "sharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: %d}]}}"


@pytest.mark.parametrize("profile,root,dev", [("gke", "/home/kubernetes/bin/nvidia", ""),
                                              ("driver-container", "/run/nvidia/driver", "/run/nvidia/driver")])
def test_finds_the_driver_before_there_is_a_kubelet(node, profile, root, dev):
    node.up(profile)
    start_service(node)
    node.start_kubelet()
    node.wait_for(allocatable=len(node.gpus()))
    answer = json.dumps(node.allocate(1)["response"])
    assert f'"{root}/' in answer and f'"{dev}/dev/nvidiactl"' in answer


def test_is_ready_when_driver_and_fabric_have_come(node):
    node.up()
    node.sim("set", "--fabric", "not-started")
    node.sim("driver gone")
    (node.dir / "service.yaml").write_text("{rescanInterval: 200ms, health: {grace: 1h, polling: {interval: 100ms},"
                                           " recovery: {holdOff: 200ms, probeInterval: 50ms}}}")
    service = Service(node)
    eventually(lambda: service.conditions(reason="DriverUnavailable"), "the driver is missed")
    node.sim("driver back")
    heard = service.until_notified("fabric")
    assert "READY" not in heard
    # systemd would otherwise end the service after 90 s, and start it again for ever.
    assert "EXTEND_TIMEOUT_USEC=3660000000\n" in heard
    node.sim("set", "--fabric", "completed")
    service.until_notified("READY=1")
    assert not service.conditions(blocks=True)


def test_after_a_late_driver_it_is_ready_only_when_the_gpus_are_checked(node):
    node.up("dgx-a100", "--gpus", "2")
    node.sim("driver gone")
    node.sim("function --function nvmlDeviceGetRemappedRows --gpu 1 --latency 1s")
    (node.dir / "service.yaml").write_text("{rescanInterval: 200ms, health: {grace: 1h}}")
    service = Service(node)
    eventually(lambda: service.conditions(reason="DriverUnavailable"), "the driver is missed")
    node.sim("driver back")
    eventually(lambda: "GPUs found" in service.log(), "the first poll has begun")
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text("{}")  # it causes an update
    service.until_notified("READY=1")
    status = service.status()
    assert (len(status["gpus"]), [each["name"] for each in status["resources"]]) == (2, ["nvidia.com/gpu"])


def test_a_driver_that_hangs_does_not_keep_it_from_being_ready(node):
    node.up()
    node.sim("function", "--function", "nvmlInitWithFlags", "--hang")
    (node.dir / "service.yaml").write_text("health: {grace: 200ms}")
    assert not start_service(node).status()["resources"]
    second = Service(node)
    assert second.process.wait() == 1 and "only one" in second.log()


def test_service_and_pod_offer_the_same(node):
    node.up()
    node.start_kubelet()
    config = node.dir / "config.yaml"
    config.write_text(SHARED % 2, encoding="utf-16")
    pod = node.start_plugin(f"--config-file={config}", env={"DEVICE_ID_STRATEGY": "index"})
    node.wait_for(allocatable=16)

    def by_index():
        answer = node.allocate(1, pod="asks")["response"]
        node.do("release", pod="asks")
        return answer["envs"]["NVIDIA_VISIBLE_DEVICES"].isdigit()

    def relays(plugin, strategy):
        def shown():
            code, text = plugin.get("/status.json")
            return code == 200 and "from-pod" in text and json.loads(text)["settings"]["device-id-strategy"]["value"]

        eventually(lambda: shown() == strategy and plugin.get("/readyz")[0] == 200, f"the service uses {strategy}")

    service = start_service(node)
    relays(pod, "index")
    node.wait_for(allocatable=16, endpoints=1)
    assert by_index() and {len(each["devices"]) for each in node.lists()} == {16}
    assert "ignores its own" in node.ndp("status") and "ignores its own" in node.ndp("config", "diff", str(config))
    assert "libnvidia-ml" not in pathlib.Path(f"/proc/{pod.process.pid}/maps").read_text()

    node.write_config("sharing: [")
    eventually(lambda: "invalid configuration" in pod.get("/readyz")[1], "the pod is not ready")
    node.write_config(SHARED % 3)
    node.wait_for(allocatable=24)

    # An upgrade of the chart, and its rollback.
    directory = os.open(node.kubelet_dir / ".ndp-service-v1", os.O_RDONLY)
    fcntl.flock(directory, fcntl.LOCK_EX)  # as if the older pod were just writing
    newer = node.start_plugin(f"--config-file={config}", "--device-id-strategy=uuid")
    eventually(lambda: "held by another" in newer.get("/readyz")[1], "the newer pod waits for its turn")
    assert by_index()
    os.close(directory)
    relays(newer, "uuid")
    assert not by_index() and newer.stop() == 0
    relays(pod, "index")

    service.kill()
    eventually(lambda: pod.get("/readyz")[0] == 200, "the pod has taken over")
    node.wait_for(allocatable=24, endpoints=1)
    node.write_config(SHARED % 4)
    eventually(lambda: SHARED % 4 in (node.kubelet_dir / ".ndp-service-v1/from-pod").read_text(), "it is handed over")

    # After a reboot, the service has the pod's settings before there is a pod.
    pod.stop()
    node.wait_for(allocatable=0)
    start_service(node)
    node.wait_for(allocatable=32)
    assert by_index()


@pytest.mark.long
def test_the_pod_finishes_a_reset_before_it_gives_way(node):
    pod = node.serve(config={"health": {"watchdog": "2m"}})
    node.await_events()
    smi = Smi(node)
    hold = smi.hold("--gpu-reset")
    node.ndp("reset", "3", "--no-wait")
    smi.until_held()
    service = Service(node)
    eventually((node.kubelet_dir / ".ndp-service-v1/from-pod").exists, "the pod has seen the service")
    assert pod.conditions(reason="Maintenance") and not service.web.exists()
    hold.unlink()
    service.until_healthy(node.uuid(3))
    assert smi.calls() == ["-pm 0", "--gpu-reset", "-pm 1"]


def test_the_pod_gives_way_although_it_cannot_read_a_file(node):
    pod = node.serve(config={"health": {"fencesFile": str(node.dir)}})
    start_service(node)
    eventually(lambda: "from-pod" in pod.get("/status.json")[1] and pod.get("/readyz")[0] == 200, "the pod relays")
    node.wait_for(allocatable=8, endpoints=1)
    assert "its last copy stays" in pod.log()


def test_the_service_names_what_people_can_change(node):
    up(node, gpus=2)
    # The pod sees its own files at this path, and the service sees none.
    (node.dir / "pod").mkdir()
    fences, layouts = "/proc/self/cwd/fences.yaml", "/proc/self/cwd/layouts.yaml"
    (node.dir / "pod/fences.yaml").write_text("fences: [{index: 0}, {index: 9}]")
    (node.dir / "pod/layouts.yaml").write_text("version: v2")
    service = start_service(node)
    with contextlib.chdir(node.dir / "pod"):
        pod = node.start_plugin("--mig-layout=a", f"--mig-config-file={layouts}",
                                config={"health": {"fencesFile": fences}})
    fenced = eventually(lambda: service.conditions(reason="Fenced"), "the pod's fence")[0]
    assert f"remove the fence from {fences} of the plugin's pod" in fenced["nextStep"]
    eventually(lambda: service.conditions(f"{layouts} of the plugin's pod", reason="MigLayoutRefused"), "the layouts")
    assert service.conditions(fences, "no GPU 9") and ".ndp-service" not in str(service.conditions())

    def next_step(words):
        return eventually(lambda: service.conditions(words, reason="ConfigInvalid"), words)[0]["nextStep"]

    node.write_config("sharing: [")
    assert "configuration of the plugin's pod" in next_step("configuration file of the plugin's pod: line")
    pod.stop()
    handover = node.kubelet_dir / ".ndp-service-v1/from-pod"
    handover.write_text("{}\n")
    assert "remove the file and restart ndp.service" in next_step("is damaged")
    handover.unlink()
    service.stop()
    assert not start_service(node).conditions(reason="ConfigInvalid")


def test_a_pod_that_cannot_hand_over_has_a_condition(node):
    pod = node.serve()
    in_the_way = node.kubelet_dir / ".ndp-service-v1/from-pod"
    (node.dir / "made/from-pod").mkdir(parents=True)
    (node.dir / "made").rename(in_the_way.parent)
    eventually(lambda: "does not get the settings" in str(pod.conditions(reason="ConfigNotSaved")), "it says so")
    assert pod.get("/readyz")[0] == 200
    in_the_way.rmdir()
    eventually(lambda: in_the_way.is_file() and not pod.conditions(reason="ConfigNotSaved"), "it has handed over")


def test_gives_way_to_a_plugin_that_does_not_know_it(node):
    node.up()
    node.start_kubelet()
    start_service(node)
    node.wait_for(allocatable=8)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(node.kubelet_dir / "nvidia-gpu.sock"))
        other.listen(4096)
        node.wait_for(allocatable=0)
    node.wait_for(allocatable=8)

    # Without its lock, a pod would not see it.
    directory = node.kubelet_dir / ".ndp-service-v1"
    shutil.rmtree(directory.rename(node.dir / "removed"), ignore_errors=True)
    eventually((directory / "web").exists, "it has made its directory again")


@pytest.mark.parametrize("pod_args", [None, [], ["--agent-dir={}"]], ids=["no pod", "no agent", "no labels yet"])
@needs_real_root
def test_does_not_wait_for_labels_that_cannot_come(node, pod_args):
    up(node)
    (node.dir / "service.yaml").write_text("mig: {layout: all-3g.40gb}")
    if pod_args is not None:
        (node.kubelet_dir / ".ndp-service-v1/agent").mkdir(parents=True)
        pod = node.start_plugin("--mig-layout=all-3g.40gb", *(each.format(node.dir) for each in pod_args))
        eventually((node.kubelet_dir / ".ndp-service-v1/from-pod").exists, "the pod has handed over")
        if pod_args:
            eventually(lambda: "waits for the labels" in pod.log(), "the pod waits for its agent")
        pod.kill()
        node.sim("boot")
    service = start_service(node)
    node.wait_for(MIG + "3g.40gb", allocatable=2)
    assert "waits for the labels" not in service.log()


def test_a_stopped_service_boots_with_the_last_files_of_the_pod(node):
    up(node, gpus=2)
    start_service(node).stop()
    agent_dir = node.dir / "agent"
    agent_dir.mkdir()

    def choose(layout):
        (agent_dir / "mig.json").write_text(json.dumps({"version": 1, "labels": {"nvidia.com/mig.config": layout}}))

    choose("all-disabled")
    layouts, fences = own(node, on("3g.40gb: 1", "[0]"))["mig"]["configFile"], node.dir / "fences.yaml"
    pod = node.start_plugin("--mig-from-label", f"--agent-dir={agent_dir}",
                            config={"mig": {"configFile": layouts}, "health": {"fencesFile": str(fences)}})
    node.wait_for(allocatable=2)
    own(node, on("3g.40gb: 2", "[0]"))
    choose("mine")
    fences.write_text(f"fences: [{{uuid: {node.uuid(1)}, reason: RMA}}]")
    node.wait_for(MIG + "3g.40gb", allocatable=2)
    eventually((node.kubelet_dir / ".ndp-service-v1/fences").exists, "the pod has copied its fences")
    pod.kill()

    for file in layouts, fences, agent_dir / "mig.json", node.dir / "config.yaml":
        os.unlink(file)
    node.sim("boot")
    node.wait_for(MIG + "3g.40gb", allocatable=0)
    service = start_service(node)
    node.wait_for(MIG + "3g.40gb", allocatable=2)
    service.until_unhealthy(node.uuid(1), "RMA")

    # The next pod has no fences file.
    node.start_plugin(config={"health": {"fencesFile": str(fences)}})
    service.until_healthy(node.uuid(1))
