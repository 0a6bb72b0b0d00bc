"""From a broken GPU to a serving pod with examples/unattended-repair, with both APIs. `make dra-test`."""

import contextlib
import time

import pytest

from support import ROOT
from support.cluster.cluster import CHART, NODE, OURS, PODS, ClusterPod
from support.cluster.dra import devices, published
from support.cluster.dra_guide import shell
from support.cluster.kubectl import until_printed
from support.cluster.monitors import (
    LABEL,
    changeable,
    monitor_pods,
    offered,
    remove_monitors,
    start_monitors,
    until_monitoring,
)
from support.cluster.pods import event_of, events, uuids_in
from support.cluster.rights import as_pod_of
from support.cluster.workloads import JOBS, Deployment, break_gpu_of, deployment_controllers, eviction_events
from support.containers import image
from support.manual import blocks
from support.sim.node import GPU, eventually

__all__ = ["changeable"]

BINDINGS = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings"
MIN_AGE_S = 3


@contextlib.contextmanager
def unattended(cluster, api, *values):
    cluster.kubelet_args = ("--node-status-update-frequency=10s",)  # its default
    cluster.reset_node()
    cluster.label_node({LABEL: "true"})
    values = (f"api={api}", f"nvidiaDriverRoot={cluster.dir}/root", "devicePlugin.env.HOST_ROOT=/driver-root",
              f"dra.adminAccess={str(api == 'dra').lower()}", *values)
    try:
        cluster.helm("install", OURS, str(CHART), f"--values={ROOT}/examples/unattended-repair/values.yaml",
                     *(f"--set={each}" for each in values))
        published(cluster, 16) if api == "dra" else cluster.rolled_out()
        with deployment_controllers(cluster):
            yield cluster
    finally:
        print(cluster.plugin_logs(), cluster.warnings())
        remove_monitors(cluster)
        cluster.clean()
        cluster.sim("boot")
        cluster.kubelet_args = ()
        cluster.reset_node()


def until_offered(cluster, count):
    eventually(lambda: offered(cluster) == count, f"{count} GPUs are offered", 180, 0.1)


def repair_condition(cluster):
    conditions = cluster.api("GET", NODE)["status"]["conditions"]
    return {each["type"]: each["status"] for each in conditions}["AcceleratedHardwareReady"]


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_the_pod_moves_and_the_gpu_returns_until_it_fails_again(changeable, api):
    with unattended(changeable, api, f"agent.evictMinAge={MIN_AGE_S}s", f"dra.evictMinAge={MIN_AGE_S}s") as cluster:
        serve = Deployment(cluster, "serve")
        old, others = serve.serving(), cluster.pod("others", {GPU: 14}).running()
        old_enough = time.monotonic() + MIN_AGE_S
        start_monitors(cluster, api)
        eventually(lambda: time.monotonic() > old_enough, "the pod is old enough to move")
        monitors, rejected = monitor_pods(cluster), events(cluster, "UnexpectedAdmissionError")
        with cluster.untouched(others):
            start = time.monotonic()
            gpu = break_gpu_of(cluster, old)
            until_offered(cluster, 15)
            new = serve.serving(after=old)
            print(f"figure: {api}: a new pod serves {time.monotonic() - start:.0f} s after the XID")
            assert gpu not in uuids_in(cluster, new)
            with cluster.untouched(new):
                until_offered(cluster, 16)
                print(f"figure: {api}: the GPU is offered {time.monotonic() - start:.0f} s after the XID")
                last = cluster.pod("last", {GPU: 1}).running()
                assert uuids_in(cluster, last) == {gpu}
                until_monitoring(cluster, monitors)
        assert serve.pods() == {new.name: "Running"}
        assert events(cluster, "UnexpectedAdmissionError") == rejected
        assert eviction_events(cluster, old) == ({} if api == "dra" else {"GpuEviction": 1})
        assert repair_condition(cluster) == "True"

        serve.remove()
        for pod in last, others:
            pod.remove()
        reboot(cluster, "16 GPUs, 16 healthy")
        cluster.xid(gpu, 48)
        until_printed(cluster, "2 hardware faults", "node", "node", "status")
        # This cures the XID, so only the memory of faults keeps the GPU out.
        said = reboot(cluster, "16 GPUs, 15 healthy")
        assert "2 hardware faults" in said and "needs a reset" not in said
        until_offered(cluster, 15)
        assert gpu not in uuids_in(cluster, cluster.pod("rest", {GPU: 15}).running())
        eventually(lambda: repair_condition(cluster) == "True", "the node asks for no repair")


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_a_drain_does_not_delay_the_pod_of_a_whole_gpu_with_xid_48(changeable, api):
    with unattended(changeable, api, "agent.evictMinAge=0s", "dra.evictMinAge=0s") as cluster:
        serve = Deployment(cluster, "serve")
        old = serve.serving()
        (gpu,) = uuids_in(cluster, old)
        with cluster.untouched(old):
            cluster.sim(f"set --gpu {gpu} --recovery-action 4")
            until_printed(cluster, "evictAt", "node", "node", "status", "-o", "json")  # the drain comes first
            until_offered(cluster, 15)
        start = time.monotonic()
        cluster.xid(gpu, 48)  # the pod stays Ready, so only the rule can evict it
        new = serve.serving(after=old)
        print(f"figure: {api}: a new pod serves {time.monotonic() - start:.0f} s after XID 48 with action 4")
        assert gpu not in uuids_in(cluster, new)
        until_offered(cluster, 16)


def reboot(cluster, words):
    """Returns the new plugin's status, once that has these words."""
    with cluster.powered_off():
        cluster.sim("boot")
    return until_printed(cluster, words, "node", "node", "status")


def effects(cluster):
    return {taint["effect"] for each in devices(cluster).values() for taint in each.get("taints", [])}


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_a_program_that_breaks_each_gpu_at_its_start_costs_one(changeable, api):
    with unattended(changeable, api) as cluster:
        bad = Deployment(cluster, "bad")
        pod = bad.serving()
        break_gpu_of(cluster, pod)
        until_offered(cluster, 15)
        if api == "dra":
            until_printed(cluster, "dra.evictMinAge", "why", pod.name)
            assert effects(cluster) == {"NoSchedule"}
        else:
            assert "less than 10m" in event_of(cluster, pod, "GpuEvictionSkipped")
        eventually(lambda: pod.container_status()["restartCount"] > 1, "it keeps crashing on its GPU", 180, 0.1)
        assert (list(bad.pods()), offered(cluster), repair_condition(cluster)) == ([pod.name], 15, "True")


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_the_example_job_survives_a_broken_gpu_until_automatic_actions_are_stopped(changeable, api, tmp_path):
    def printed(words):
        (block,) = [each for each in blocks("docs/evict.md") if words in each]
        return block

    def training(after=None):
        path = f"{PODS}?labelSelector=job-name%3Dtrain&fieldSelector=status.phase%3DRunning"
        (name,) = eventually(lambda: cluster.names(path) - {after}, "a new pod of the Job runs", 180, 0.1)
        return ClusterPod(cluster, name, None).running()

    with unattended(changeable, api, "agent.evictMinAge=0s", "dra.evictMinAge=0s") as cluster:
        cluster.ctr("images", "tag", "--force", image.NAME, "docker.io/library/ubuntu:24.04")
        assert "created" in shell(cluster, printed("training-job"))
        old = training()
        (gpu,) = uuids_in(cluster, old)
        cluster.xid(gpu, 48)
        new = training(after=old.name)
        (other,) = uuids_in(cluster, new)
        assert other != gpu
        until_offered(cluster, 16)
        assert not {"failed", "succeeded", "conditions"} & set(cluster.api("GET", f"{JOBS}/train")["status"])

        (tmp_path / "stop.yaml").write_text(printed("maxSurge") + 'config: {map: {default: "version: v1"}}\n')
        cluster.helm("upgrade", OURS, str(CHART), "--reuse-values", f"--values={tmp_path}/stop.yaml")
        cluster.rolled_out(gpus=0 if api == "dra" else 16)
        until_offered(cluster, 16)
        assert "forbidden" in as_pod_of(cluster, OURS)("DELETE", f"{PODS}/{new.name}")
        with cluster.untouched(new):
            cluster.xid(f"{gpu},{other}", 48)
            until_offered(cluster, 14)
            assert "ResetWaits" not in until_printed(cluster, "Xid48", "node", "node", "status", "-o", "json")
            event_of(cluster, new, "Xid48")
            assert "NoExecute" not in effects(cluster) and repair_condition(cluster) != "False"


def test_no_pod_goes_without_the_policy(changeable):
    with unattended(changeable, "device-plugin", "agent.evictMinAge=0s") as cluster:
        serve = Deployment(cluster, "serve")
        old, cpu = serve.serving(), cluster.pod("cpu", {})
        name = f"{OURS}-agent-pods"
        binding = cluster.api("GET", f"{BINDINGS}/{name}")
        cluster.api("DELETE", f"{BINDINGS}/{name}")
        agent = as_pod_of(cluster, OURS)
        eventually(lambda: agent("DELETE", f"{PODS}/{cpu.name}") == "allowed", "the policy is not in force")
        break_gpu_of(cluster, old)
        assert "not in force" in event_of(cluster, old, "GpuEvictionSkipped")
        assert list(serve.pods()) == [old.name]
        del binding["metadata"]["resourceVersion"]
        cluster.api("POST", BINDINGS, binding)
        serve.serving(after=old)
