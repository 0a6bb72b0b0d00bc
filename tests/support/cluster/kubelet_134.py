"""What must hold on a node with kubelet 1.34, which serves only claims. It runs with two control planes."""

import json
import os
import pathlib
import re
import signal
import subprocess
import urllib.request

import pytest

from support.cluster.cluster import OURS
from support.cluster.dra import (
    SLICES,
    allocated,
    devices,
    installed,
    lists_no_gpus,
    make_claim,
    pod_with,
    published,
    request_of,
)
from support.cluster.kubectl import until_printed
from support.cluster.pods import event_of, events, failure_of, node_of, pid_of, uuids_in
from support.cluster.workloads import broken_gpu
from support.containers.node import KUBELET_ROOT
from support.shipped.prometheus import check_alerts, check_dashboard, samples_of
from support.sim.node import GPU, LIMIT_S, eventually

RUNTIME_CLASSES = "/apis/node.k8s.io/v1/runtimeclasses"
OWN_PODS = "/api/v1/namespaces/kube-system/pods"
# `helm template` cannot see the old kubelet, and so chooses one class.
OWN_VALUES = ["runtimeClassName=simulated", "dra.oneGpuClass=true", "dra.adminAccess=true", "dra.memoryShares=true"]


def scrape(cluster):
    (pod,) = cluster.plugin_pods(OURS)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{pod['status']['podIP']}:9440/metrics", timeout=LIMIT_S) as answer:
        return samples_of(answer.read().decode())


def replace_plugin_pod(cluster):
    (old,) = cluster.plugin_pods(OURS)
    cluster.api("DELETE", f"{OWN_PODS}/{old['metadata']['name']}")
    eventually(lambda: old["metadata"]["name"] not in cluster.names(OWN_PODS), "the plugin's pod is gone", 180)


@pytest.fixture(scope="class")
def installation(machine):
    # Plain runc, with a mount by which the simulated libraries find their machine.
    machine.api("POST", RUNTIME_CLASSES, {"metadata": {"name": "simulated"}, "handler": "simulated"})
    try:
        with installed(machine, "1.34", 16, *OWN_VALUES):
            yield machine
    finally:
        machine.api("DELETE", f"{RUNTIME_CLASSES}/simulated")


class Kubelet134Tests:
    def test_helm_test_computes_on_the_gpu_of_a_claim(self, dra):
        path = f"{OWN_PODS}/{OURS}-test"
        try:
            dra.helm("test", OURS)
            pod = dra.api("GET", path)
            log = next(pathlib.Path("/var/log/pods").glob(f"*_{pod['metadata']['uid']}/selftest/0.log")).read_text()
            assert re.findall(r"kernel: (.*)", log) == ["the CUDA test passed, in this pod"]
            assert pod["spec"]["resourceClaims"] and "limits" not in pod["spec"]["containers"][0]["resources"]
        finally:
            print(*(log.read_text() for log in pathlib.Path("/var/log/pods").glob("*/selftest/0.log")))
            dra.api("DELETE", path)
            eventually(lambda: f"{OURS}-test" not in dra.names(OWN_PODS), "the pod of the test is gone", 180)

    def test_alerts_and_dashboard_show_a_claim_and_a_fault(self, dra, tmp_path):
        def has(part, value):
            return any(part in name and each == value for name, each in scrape(dra).items())

        before = scrape(dra)
        # The values ask for memory shares, which the old API server or else the driver cannot give.
        assert has("NoMemoryShares" if dra.control_plane == "1.34" else "MemoryLimitNotEnforced", "1")
        check_alerts(tmp_path, before, "NdpConfigNotInForce")
        make_claim(dra, "train")
        pod = pod_with(dra, "train").running()
        eventually(lambda: has("ndp_gpu_pods", "1"), "the pod is known", pause=0.2)
        uuid = min(set(devices(dra)) - uuids_in(dra, pod))
        with broken_gpu(dra, uuid):
            eventually(lambda: has("ndp_devices_unhealthy", "1"), "the fault is counted", pause=0.2)
            after = scrape(dra)
            check_dashboard(tmp_path, after, {"Broken GPUs": 1, "Free GPUs": 14, "GPUs by namespace": 1})
            check_alerts(tmp_path, after, "NdpConfigNotInForce", "NdpDevicesUnhealthy")
        published(dra, 16)

    def test_no_plain_pod_starts_without_its_gpu(self, dra):
        lists_no_gpus(dra)
        named, plain = dra.pod("named", {GPU: 1}, nodeName="node"), dra.pod("plain", {GPU: 1})
        assert failure_of(dra, named) == f"OutOf{GPU}"
        if dra.control_plane == "1.34":
            assert f"Insufficient {GPU}" in event_of(dra, plain, "FailedScheduling")
        else:
            assert failure_of(dra, plain) == f"OutOf{GPU}"
        until_printed(dra, "1.36", "why", plain.name)

    def test_a_time_slice_interval_is_accepted_with_an_event(self, dra):
        config = {"apiVersion": "resource.nvidia.com/v1beta1", "kind": "GpuConfig",
                  "sharing": {"strategy": "TimeSlicing", "timeSlicingConfig": {"interval": "Long"}}}
        make_claim(dra, "long", config=[{"opaque": {"driver": "gpu.nvidia.com", "parameters": config}}])
        pod = pod_with(dra, "long").running()
        assert uuids_in(dra, pod) == allocated(dra, pod) != set()
        assert "interval Long, which has no effect" in event_of(dra, pod, "TimeSliceIntervalIgnored")

    def test_a_fence_holds_although_the_scheduler_has_not_seen_it(self, dra):
        """The agent pauses, as if the API server were away."""
        fenced = dict(zip(["none", "NoExecute", "NoSchedule"], devices(dra), strict=False))
        agent, pods = pid_of(dra, "agent"), {}
        os.kill(agent, signal.SIGSTOP)
        try:
            for effect, uuid in fenced.items():
                dra.ndp("health", "fence", uuid, "--reason=RMA")
                tolerations = [] if effect == "none" else [{"operator": "Exists", "effect": effect}]
                make_claim(dra, effect.lower(), request_of(uuid, tolerations=tolerations))
                pods[effect] = pod_with(dra, effect.lower())
            eventually(lambda: all(node_of(dra, pod) for pod in pods.values()), "the pods are bound", 180)
            os.kill(agent, signal.SIGCONT)
            if dra.control_plane != "1.34":  # that API server drops tolerations
                assert uuids_in(dra, pods.pop("NoSchedule").running()) == {fenced["NoSchedule"]}
            for pod in pods.values():
                assert "takes no new pods (Fenced" in event_of(dra, pod, "FailedPrepareDynamicResources")
                assert "containerID" not in pod.container_status()
        finally:
            os.kill(agent, signal.SIGCONT)
            for uuid in fenced.values():
                dra.ndp("health", "unfence", uuid)
        published(dra, 16)

    def test_the_first_slices_come_after_the_kubelet_has_registered_the_plugin(self, dra):
        registry = KUBELET_ROOT / "plugins_registry"
        # The kubelet goes on watching the directory below, so it does not notice the next plugin.
        subprocess.run(["mount", "-t", "tmpfs", "unwatched", registry], check=True)
        try:
            replace_plugin_pod(dra)
            dra.api("DELETE", SLICES)  # as on a new node

            def shared():
                uid = dra.plugin_pods(OURS)[0]["metadata"]["uid"]
                return KUBELET_ROOT / "pods" / uid / "volumes/kubernetes.io~empty-dir/agent"

            eventually(lambda: (shared() / "node.json").exists()
                       and json.loads(dra.ndp("status", "-o", "json"))["resources"],
                       "the new plugin has its devices", 180)
            make_claim(dra, "first")
            pod = pod_with(dra, "first")
            event_of(dra, pod, "FailedScheduling")
            assert not dra.list(SLICES) and not (shared() / "dra-slices.json").exists() and not node_of(dra, pod)
        finally:
            subprocess.run(["umount", "--lazy", registry], check=True)
            replace_plugin_pod(dra)
        assert len(uuids_in(dra, pod.running())) == 1
        assert pod.name not in dict(events(dra, "FailedPrepareDynamicResources"))
        published(dra, 16)
