"""A node whose pods use MPS moves to DRA, reboots, and moves back. MPS is enabled and uninstalled under pods."""

import os
import shutil
import subprocess

import pytest

from support.cluster.cluster import NODE, OURS
from support.cluster.dra import SLICES, make_claim, pod_with, remove_pods, request_of
from support.cluster.dra_guide import shell
from support.cluster.kubectl import until_printed
from support.cluster.mps import MPS, PIPE, ask, can_write_to_pipe_directory, client, clients
from support.containers.node import main_container
from support.sim.node import GPU, eventually

CONFIGS = {"default": f"sharing: {{mps: {{resources: [{{name: {GPU}, replicas: 4}}]}}}}", "whole": "version: v1"}


def deploy(cluster, command, *values):
    cluster.deploy(command, "dra.enabled=true", "devicePlugin.env.HOST_ROOT=/driver-root",
                   f"mps.root={cluster.dir}/mps", *values, configs=CONFIGS)


@pytest.fixture
def shared(machine):
    machine.use_kubelet("1.37")
    try:
        deploy(machine, "install")
        machine.rolled_out(gpus=64)
        yield machine
    finally:
        print(machine.plugin_logs(), "---- events", machine.warnings(), sep="\n")
        machine.clean()
        machine.reset_node()


def move(cluster, to):
    said = shell(cluster, f"kubectl ndp move node --to {to} --timeout=170s; echo status $?")
    assert said.endswith("status 0\n"), said
    assert bool(cluster.list(SLICES)) == (to == "dra") and "unschedulable" not in cluster.api("GET", NODE)["spec"]


def check_it_reaches_mps(cluster, pod):
    view, root = pod.view(), cluster.dir / "mps"
    assert view.env["CUDA_MPS_PIPE_DIRECTORY"] == PIPE and len(pod.gpu_nodes()) == 1
    assert not can_write_to_pipe_directory(pod)
    assert os.stat(view.root / "dev/shm").st_dev == os.stat(root / "shm").st_dev != os.stat(root).st_dev
    cluster.run_in(pod, "/bin/sh", "-c", f"echo {view.pid} > /dev/shm/written")
    assert (root / "shm/written").read_text() == f"{view.pid}\n"
    assert ask(pod, "get_default_active_thread_percentage") == "25.0"


def reboot_with_late_mps(cluster, pods):
    """Returns a pod that was created while MPS was not ready."""
    containers = [pod.reported_container() for pod in pods]
    program = cluster.root / "usr/bin/nvidia-cuda-mps-server"
    with cluster.powered_off():
        cluster.sim("boot")
        subprocess.run(["umount", "--lazy", cluster.dir / "mps/shm"], check=True)
        shutil.rmtree(cluster.dir / "mps")
        aside = program.rename(cluster.root / "aside")
    try:
        eventually(lambda: "waits for MPS" in cluster.warnings(), "Prepare has waited in vain", 240, pause=1)
        new = cluster.pod("new", {GPU: 1})
        until_printed(cluster, "Broken devices: 64", "why", new.name)
        until_printed(cluster, "nvidia-cuda-mps-server is neither")
    finally:
        aside.rename(program)
    for pod, container in zip(pods, containers, strict=True):
        assert pod.survives(container)
    return new.running()


def test_mps_waits_for_a_whole_gpu_and_terminates_with_its_last_client(shared):
    def exclusive_gpus():
        file = shared.dir / "mps/.exclusive-gpus"
        return len(file.read_text().split()) if file.exists() else 0

    shared.label_node({"nvidia.com/device-plugin.config": "whole"})
    try:
        eventually(lambda: shared.offered_gpus() == 16 and not exclusive_gpus(), "the GPUs are whole", 180)
        whole = shared.pod("whole", {GPU: 1}).running()
    finally:
        shared.label_node({"nvidia.com/device-plugin.config": None})
    eventually(lambda: shared.offered_gpus() == 60, "the other GPUs are shared", 180)
    assert exclusive_gpus() == 15

    pod = shared.pod("client", {GPU: 1}).running()
    with shared.untouched(whole, pod):
        with client(pod) as pid:
            eventually(lambda: clients(pod) == [pid], "it is a client")
            shared.helm("uninstall", OURS)
            eventually(lambda: not shared.plugin_pods(OURS) and not exclusive_gpus(), "only MPS is left", 180)
            assert shared.plugin_pods(MPS) and clients(pod) == [pid]
        eventually(lambda: not shared.plugin_pods(MPS), "the MPS pod has terminated", 180)


def test_a_claim_keeps_its_pipe_when_an_upgrade_disables_mps(shared):
    move(shared, "dra")
    for name in ("busy", "restarts"):
        make_claim(shared, name)
    busy, pod = pod_with(shared, "busy").running(), pod_with(shared, "restarts").running()
    with shared.untouched(busy), client(busy) as pid:
        eventually(lambda: clients(busy) == [pid], "it is a client")
        # The second upgrade finds no MPS DaemonSet. Neither has the value mps.root.
        for restarts, tag in enumerate((shared.version, f"{shared.version}-next"), 1):
            shared.deploy("upgrade", "dra.enabled=true", "devicePlugin.env.HOST_ROOT=/driver-root", f"image.tag={tag}")
            shared.rolled_out(gpus=0)
            shared.kill(pod)
            pod.restarted(restarts)
            check_it_reaches_mps(shared, pod)
    eventually(lambda: not shared.plugin_pods(MPS), "the MPS pod has terminated", 180)
    shared.kill(pod)
    pod.restarted(3)
    assert "CUDA_MPS_PIPE_DIRECTORY" not in pod.view().env and len(pod.gpu_nodes()) == 1
    remove_pods(shared)
    move(shared, "device-plugin")


def test_a_node_with_mps_pods_moves_both_ways(shared):
    old = shared.pod("old", {GPU: 1}).running()
    with client(old) as pid, shared.untouched(old):
        move(shared, "dra")
        make_claim(shared, "claim")
        # Many pods bring a /dev/shm of their own.
        container = main_container({GPU: 1}, volumeMounts=[{"name": "shm", "mountPath": "/dev/shm"}])
        pods = [pod_with(shared, "claim"),
                shared.pod("plain", containers=[container], volumes=[{"name": "shm", "emptyDir": {}}])]
        for pod in pods:
            check_it_reaches_mps(shared, pod.running())
            assert clients(pod) == [pid] and pod.gpu_nodes() != old.gpu_nodes()
    shared.kill(old)
    old.restarted(1)
    check_it_reaches_mps(shared, old)
    old.remove()

    make_claim(shared, "two", request_of(count=2))
    greedy = pod_with(shared, "two")
    assert "delete the pod and the claim" in until_printed(shared, "MPS shares is 1", "why", greedy.name)
    greedy.remove()

    pods.append(reboot_with_late_mps(shared, pods))
    for pod in pods:
        check_it_reaches_mps(shared, pod)

    with client(pods[0]) as pid, shared.untouched(*pods):
        deploy(shared, "upgrade", f"image.tag={shared.version}-next")
        shared.rolled_out(gpus=0)
        move(shared, "device-plugin")
        last = shared.pod("last", {GPU: 1}).running()
        assert clients(last) == [pid] and all(last.gpu_nodes() != pod.gpu_nodes() for pod in pods)
    shared.kill(pods[-1])
    pods[-1].restarted(1)
    check_it_reaches_mps(shared, pods[-1])
    remove_pods(shared)
    eventually(lambda: shared.offered_gpus() == 64, "the device plugin has all shares again", 180)
