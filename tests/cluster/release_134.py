"""DRA on Kubernetes 1.34 with its default feature gates: no taints, no shares and no plain pods. `make dra-test`."""

import json
import os
import pathlib

import pytest

from support.cluster.cluster import OURS, QUOTAS, Cluster
from support.cluster.dra import SLICE, VALUES, allocated, devices, dra, make_claim, pod_with, published, request_of
from support.cluster.dra_guide import start_example
from support.cluster.kubectl import until_printed
from support.cluster.kubelet_134 import OWN_VALUES, Kubelet134Tests, installation
from support.cluster.pods import node_of, uuids_in
from support.cluster.quotas import BY_CLASS, exceeds_quota, set_quota
from support.cluster.rights import check_rights_to_slices
from support.cluster.workloads import broken_gpu
from support.sim.node import GPU, eventually

__all__ = ["dra", "installation"]


@pytest.fixture(scope="session")
def machine():
    made = Cluster(pathlib.Path(os.environ["NDP_E2E_DIR"]), os.environ["NDP_E2E_CGROUP"])
    made.control_plane = "1.34"
    try:
        made.start()
        assert made.api("GET", "/version")["gitVersion"].startswith("v1.34.")
        yield made
    finally:
        made.close()


class TestControlPlane134(Kubelet134Tests):
    def test_the_token(self, dra):
        check_rights_to_slices(dra)

    def test_a_quota_for_the_class_counts_claims(self, dra):
        set_quota(dra, {BY_CLASS: "1"})
        try:
            eventually(lambda: exceeds_quota(dra, count=2), "the quota counts")
            assert not exceeds_quota(dra)
        finally:
            dra.api("DELETE", QUOTAS)

    def test_a_faulty_gpu_is_left_out_and_a_monitor_gets_the_others(self, dra):
        uuid = next(iter(devices(dra)))
        label = "resource.kubernetes.io/admin-access"
        dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: "true"}}})
        with broken_gpu(dra, uuid):
            eventually(lambda: len(devices(dra)) == 15 and uuid not in devices(dra), "the GPU is left out")
            (node,) = json.loads(until_printed(dra, "XID 48", "-o", "json"))["nodes"]
            assert (node["api"], node["broken"]) == ("dra", 1)
            make_claim(dra, "waits", request_of(uuid))
            waits = pod_with(dra, "waits")
            monitor = start_example(dra, "monitor")
            assert uuids_in(dra, monitor.running()) == set(devices(dra)) and not node_of(dra, waits)
        assert uuids_in(dra, waits.running()) == {uuid}
        published(dra, 16)

    def test_why_explains_a_claim_for_memory(self, dra):
        until_printed(dra, "Shares need Kubernetes 1.36", "why", start_example(dra, "memory-share").name)

    def test_the_agent_notices_a_newer_control_plane(self, dra):
        """This one must be the last."""

        def containers():
            return [each["containerID"] for pod in dra.plugin_pods(OURS) for each in pod["status"]["containerStatuses"]]

        pod = start_example(dra, "claim").running()
        assert uuids_in(dra, pod) == allocated(dra, pod) != set()
        uuid = min(set(devices(dra)) - uuids_in(dra, pod))
        before = containers()
        dra.ndp("health", "fence", uuid, "--reason=RMA")
        try:
            eventually(lambda: uuid not in devices(dra), "the GPU is left out")
            assert "allowMultipleAllocations" not in json.dumps(dra.api("GET", SLICE))
            with dra.untouched(pod):
                dra.upgrade_control_plane()
                eventually(lambda: devices(dra)[uuid]["taints"], "the GPU is back, with a taint", 180)
                eventually(lambda: all(each["allowMultipleAllocations"] for each in devices(dra).values()),
                           "the GPUs are shared by memory", 180)
            assert containers() == before
        finally:
            dra.ndp("health", "unfence", uuid)

        # The remaining steps of the manual.
        with dra.untouched(pod):
            dra.stop_kubelet()
            dra.kubelet_version = "1.37"
            dra._start_own_kubelet()
            dra.deploy("upgrade", *VALUES, *OWN_VALUES)
            eventually(lambda: "resourceName" in devices(dra)[uuid]["attributes"], "the plugin knows the kubelet", 180)
            assert len(uuids_in(dra, dra.pod("plain", {GPU: 1}).running()) - uuids_in(dra, pod)) == 1
