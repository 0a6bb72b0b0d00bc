"""What the chart's classes mean for quotas, monitors and pods that skip the scheduler."""

import shutil
import urllib.error

import pytest

from support.cluster.cluster import CHART, OURS, PODS
from support.cluster.dra import (
    CLAIMS,
    DRA,
    VALUES,
    devices,
    dra,
    installed,
    lists_no_gpus,
    make_claim,
    pod_with,
    published,
    request_of,
)
from support.cluster.dra_guide import run_sample, shell, start_example
from support.cluster.kubectl import until_printed
from support.cluster.pods import event_of, failure_of, uuids_in
from support.cluster.quotas import BY_CLASS, exceeds_quota, set_quota, start_counting
from support.cluster.workloads import broken_gpu
from support.manual import blocks, example
from support.sim.node import GPU, eventually

__all__ = ["dra"]

LIST_GPUS = "sh -c 'ls /dev/nvidia[0-9]*'"
CLASSES = f"{DRA}/deviceclasses"
CLASSES_OF_04 = """{{- include "ndp.prepare" . }}
{{- range $name, $class := .Ndp.classes }}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: {{ $name }}}
spec:
  selectors: [{cel: {expression: "{{ $class.selects }}"}}]
  {{ with $class.resource }}extendedResourceName: {{ . }}{{ end }}
{{- end }}
"""


@pytest.fixture(scope="class")
def installation(machine):
    # The guide shows GPUs 0 and 1, but a GPU comes last if ndp remembers an XID from an earlier test.
    machine.reset_node()
    with installed(machine, "1.37", 16, "dra.adminAccess=true"):
        yield machine


class TestOneInstallation:
    def test_the_quota_of_the_manual_counts_plain_pods_and_claims_together(self, dra):
        run_sample(dra, "examples/quota/quota.yaml")
        start_counting(dra)
        eventually(lambda: exceeds_quota(dra, count=3), "the quota counts")
        for name in "gpu.ndp", "gpu-memory.ndp", "mig":
            assert exceeds_quota(dra, deviceClassName=f"{name}.nvidia.com")
            assert f'{name}.nvidia.com.deviceclass.resource.k8s.io/devices: "0"' in dra.helm("get", "notes", OURS)
        assert len(uuids_in(dra, dra.pod("plain", {GPU: 1}).running())) == 1
        assert exceeds_quota(dra, count=2)
        make_claim(dra, "one")
        assert exceeds_quota(dra)
        with pytest.raises(urllib.error.HTTPError, match="Forbidden"):
            dra.pod("more", {GPU: 1})

    def test_the_claim_of_the_guide_gets_two_gpus_and_fills_the_quota(self, dra):
        run_sample(dra, "get resourceslices")
        set_quota(dra, example("quota/quota.yaml")[0]["spec"]["hard"])
        eventually(lambda: exceeds_quota(dra, count=3), "the quota counts")
        start_example(dra, "claim").running()
        run_sample(dra, f"train -- {LIST_GPUS}")
        run_sample(dra, "examples/one-gpu/pod.yaml")

    def test_a_quota_for_the_class_counts_plain_pods(self, dra):
        set_quota(dra, {BY_CLASS: "1"})
        eventually(lambda: exceeds_quota(dra, count=2), "the quota counts")
        assert "exceeded quota" in event_of(dra, dra.pod("plain", {GPU: 3}), "FailedScheduling")
        assert not dra.names(CLAIMS)

    def test_a_pod_that_names_its_node_is_rejected(self, dra):
        lists_no_gpus(dra)
        pod = dra.pod("named", {GPU: 1}, nodeName="node")
        assert failure_of(dra, pod) == f"OutOf{GPU}"
        until_printed(dra, "kubernetes.io/hostname", "why", pod.name)
        assert uuids_in(dra, dra.pod("selects", {GPU: 1}, nodeSelector={"kubernetes.io/hostname": "node"}).running())

    def test_plain_pods_run_after_each_change_of_their_class(self, dra, tmp_path):
        def runs_through(name):
            pod = dra.pod("plain", {GPU: 1}).running()
            claim = dra.api("GET", f"{PODS}/{pod.name}")["status"]["extendedResourceClaimStatus"]["resourceClaimName"]
            (request,) = dra.api("GET", f"{CLAIMS}/{claim}")["spec"]["devices"]["requests"]
            return request["exactly"]["deviceClassName"] == name and len(uuids_in(dra, pod)) == 1

        dra.deploy("upgrade", *VALUES, "dra.adminAccess=true", "dra.oneGpuClass=false")
        assert runs_through("gpu.ndp.nvidia.com")
        # As when NVIDIA's chart is uninstalled.
        dra.api("POST", CLASSES, {"metadata": {"name": "rival"}, "spec": {"extendedResourceName": GPU}})
        dra.api("DELETE", f"{CLASSES}/rival")
        dra.deploy("upgrade", *VALUES, "dra.adminAccess=true", "dra.oneGpuClass=false")
        assert runs_through("gpu.ndp.nvidia.com")

        # A revision with the classes of 0.4.0, in its order.
        old = shutil.copytree(CHART, tmp_path / "chart")
        (old / "templates/deviceclasses.yaml").write_text(CLASSES_OF_04)
        dra.helm("upgrade", OURS, str(old), "--reuse-values")
        dra.deploy("upgrade", *VALUES, "dra.adminAccess=true")
        assert runs_through("gpu.nvidia.com")
        dra.helm("rollback", OURS)
        waits = dra.pod("waits", {GPU: 1})
        until_printed(dra, "dra.md#a-forgotten-class", "why", waits.name)
        (step,) = [each for each in blocks("docs/reference/dra.md") if each.startswith("kubectl annotate deviceclass")]
        assert "annotated" in shell(dra, step)
        assert runs_through("gpu.ndp.nvidia.com")

    def test_the_monitor_of_the_manual_is_not_evicted_from_a_broken_gpu(self, dra):
        dra.deploy("upgrade", *VALUES, "dra.adminAccess=true", "dra.evict=true", "dra.evictMinAge=0s")
        published(dra, 16)
        label = "resource.kubernetes.io/admin-access"
        dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: "true"}}})
        try:
            monitor = start_example(dra, "monitor").running()
            make_claim(dra, "worker")
            worker = pod_with(dra, "worker").running()
            with dra.untouched(monitor), broken_gpu(dra, min(uuids_in(dra, worker))):
                worker.gone()
                assert "deletionTimestamp" not in dra.api("GET", f"{PODS}/{monitor.name}")["metadata"]
        finally:
            dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: None}}})
        published(dra, 16)

    def test_the_monitor_of_the_manual_runs_on_a_faulty_node_with_time_slicing(self, dra):
        sliced = f"version: v1\nsharing: {{timeSlicing: {{resources: [{{name: {GPU}, replicas: 3}}]}}}}"
        dra.deploy("upgrade", *VALUES, "dra.adminAccess=true", configs={"default": sliced})
        published(dra, 16)
        eventually(lambda: all("replica" in each["attributes"] for each in devices(dra).values()), "GPUs are shared")
        fenced = next(iter(devices(dra)))
        label = "resource.kubernetes.io/admin-access"
        dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: "true"}}})
        dra.ndp("health", "fence", fenced, "--reason", "RMA")
        try:
            eventually(lambda: devices(dra)[fenced]["taints"], "the GPU has a taint")
            make_claim(dra, "naive", request_of(allocationMode="All", adminAccess=True))
            until_printed(dra, "has a taint", "why", pod_with(dra, "naive").name)
            assert uuids_in(dra, start_example(dra, "monitor").running()) == set(devices(dra))
            run_sample(dra, f"monitor -- {LIST_GPUS}")
        finally:
            dra.ndp("health", "unfence", fenced)
            dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: None}}})
