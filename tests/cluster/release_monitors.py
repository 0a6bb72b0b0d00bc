"""Resets and MIG changes beside DaemonSets that have all GPUs open, with both APIs. `make dra-test`."""

import os
import pathlib
import re
import signal
import time

import pytest

from support import ROOT
from support.cluster.admin import Reader
from support.cluster.cluster import OURS
from support.cluster.dra import published
from support.cluster.dra_guide import shell
from support.cluster.monitors import (
    LABEL,
    OWN,
    changeable,
    labels,
    monitor_pods,
    offered,
    remove_monitors,
    start_monitors,
    until_monitoring,
    until_paused,
)
from support.cluster.pods import uuids_in
from support.sim.node import GPU, eventually

__all__ = ["changeable"]

STOP, BRING_BACK = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/monitors.md").read_text(), re.DOTALL)
LAYOUT = "nvidia.com/mig.config"
PLUGIN = "nvidia-device-plugin-ctr"


def run(cluster, commands):
    said = shell(cluster, f"set -e; PATH=$PWD/build/chart:$PATH\n{commands.replace('NODE', 'node')}echo all done")
    assert said.endswith("all done\n"), said


@pytest.fixture(scope="module", params=["device-plugin", "dra"])
def monitored(changeable, request, tmp_path_factory):
    cluster = changeable
    cluster.label_node({LABEL: "true", LAYOUT: "whole"})
    try:
        cluster.deploy("install", f"api={request.param}", "devicePlugin.env.HOST_ROOT=/driver-root",
                       "mig.fromLabel=true", "mig.configMap=layouts",
                       f"dra.adminAccess={str(request.param == 'dra').lower()}",
                       configs={"default": "version: v1\nhealth: {recovery: {autoReset: true, holdOff: 5s}}"})
        Reader(cluster, tmp_path_factory.mktemp("clone")).follow("pause-monitors/values.yaml", "docs/monitors.md")
        published(cluster, 16) if request.param == "dra" else cluster.rolled_out()
        start_monitors(cluster, request.param)
        yield cluster
    finally:
        print(cluster.plugin_logs(), cluster.warnings())
        remove_monitors(cluster)
        cluster.clean()
        cluster.reset_node()


def test_a_gpu_is_repaired_without_a_person(monitored):
    cluster = monitored
    job = cluster.pod("job", {GPU: 1}).running()
    others = cluster.pod("others", {GPU: 15}).running()
    (gpu,) = uuids_in(cluster, job)
    old = monitor_pods(cluster)
    with cluster.untouched(others):
        cluster.xid(gpu, 48)
        eventually(lambda: offered(cluster) == 15, "the GPU is withheld", 180, 0.1)
        assert OWN not in labels(cluster)
        job.remove()
        start = time.monotonic()
        new = cluster.pod("new", {GPU: 1})
        new.reported_container()
        print(f"figure: a new pod runs {time.monotonic() - start:.0f} s after the end of the old one")
        until_monitoring(cluster, old)
        print(f"figure: the monitors are back after {time.monotonic() - start:.0f} s")
        assert uuids_in(cluster, new) == {gpu}
    for pod in new, others:
        pod.remove()


def test_a100s_get_a_layout(monitored):
    cluster = monitored
    for index in "14", "15":
        cluster.ndp("health", "fence", index, "--reason=test")
    eventually(lambda: offered(cluster) == 14, "two GPUs stay free", 180, 0.1)
    others = cluster.pod("others", {GPU: 14}).running()
    for index in "14", "15":
        cluster.ndp("health", "unfence", index)
    eventually(lambda: offered(cluster) == 16, "all are offered", 180, 0.1)
    with cluster.untouched(others):
        for name, resource in ("halves", "nvidia.com/mig-3g.40gb"), ("whole", GPU):
            old, start = monitor_pods(cluster), time.monotonic()
            cluster.label_node({LAYOUT: name})
            until_paused(cluster)
            new = cluster.pod("new", {resource: 1})
            new.reported_container()
            print(f"figure: a pod runs {time.monotonic() - start:.0f} s after the label for {name}")
            until_monitoring(cluster, old)
            print(f"figure: the monitors are back after {time.monotonic() - start:.0f} s")
            new.remove()
    others.remove()


def kill(cluster, container):
    (pod,) = cluster.plugin_pods(OURS)
    (status,) = [each for each in pod["status"]["containerStatuses"] if each["name"] == container]
    tasks = pathlib.Path("/run/containerd/io.containerd.runtime.v2.task/k8s.io")
    os.kill(int((tasks / status["containerID"].removeprefix("containerd://") / "init.pid").read_text()), signal.SIGKILL)


@pytest.mark.parametrize(("gpu", "event"), list(enumerate(["agent", PLUGIN, "rollout", "reboot"], 4)))
def test_no_monitor_stays_paused(monitored, gpu, event):
    cluster = monitored
    old = monitor_pods(cluster)
    cluster.sim(f"set --gpu {gpu} --recovery-action 1")
    until_paused(cluster)
    eventually(lambda: not monitor_pods(cluster), "the monitors have gone", 180, 0.1)
    if event == "rollout":
        run(cluster, f"kubectl -n kube-system rollout restart daemonset/{OURS}\n")
    elif event == "reboot":
        with cluster.powered_off():
            cluster.sim("boot")
    else:
        kill(cluster, event)
    eventually(lambda: "16 GPUs, 16 healthy" in shell(cluster, f"kubectl -n kube-system exec ds/{OURS} -- ndp status"),
               "the GPU works again", 300, 2)
    until_monitoring(cluster, old)


def test_the_steps_by_hand(monitored):
    run(monitored, STOP)
    eventually(lambda: not monitor_pods(monitored), "the monitors have gone", 180, 0.1)
    run(monitored, BRING_BACK)
    until_monitoring(monitored)
