"""ndp as a DRA driver, with the real scheduler, controller manager and kubelet. The tests share one installation."""

import json
import re
import ssl
import urllib.error
import urllib.request

import pytest

from support.cluster.boot import REVERSED
from support.cluster.cluster import API, NODE, OURS, PODS, TOKEN
from support.cluster.dra import (
    CLAIMS,
    DRA,
    SLICE,
    SLICES,
    allocated,
    devices,
    installed,
    make_claim,
    pod_with,
    published,
    remove_pods,
    request_of,
    upgrade_to_hooks,
)
from support.cluster.dra_guide import start_example
from support.cluster.kubectl import until_printed
from support.cluster.load import Load
from support.cluster.pods import event_of, events, uuids_in
from support.cluster.rights import as_pod_of, check_rights_to_slices
from support.cluster.workloads import broken_gpu
from support.sim.node import GPU, eventually

MIG = "nvidia.com/mig-3g.40gb"


def health_of(cluster, pod):
    (container,) = cluster.api("GET", f"{PODS}/{pod.name}")["status"]["containerStatuses"]
    return container["allocatedResourcesStatus"][0]["resources"][0]["health"]


def slice_writes():
    """By the API server's own count, with those that it has refused."""
    request = urllib.request.Request(f"{API}/metrics", headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.urlopen(request, timeout=60, context=ssl._create_unverified_context()) as answer:
        lines = re.findall(r'^apiserver_request_total\{.*resource="resourceslices".*', answer.read().decode(), re.M)
    return sum(int(line.split()[-1]) for line in lines if not re.search('verb="(GET|LIST|WATCH)"', line))


def taints_since(version, uuid):
    """The values of the GPU's taints after each change of the slices."""
    request = urllib.request.Request(f"{API}{SLICES}?watch=1&resourceVersion={version}&timeoutSeconds=2",
                                     headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.urlopen(request, timeout=60, context=ssl._create_unverified_context()) as answer:
        return [[taint["value"] for taint in device.get("taints", [])]
                for line in answer for device in json.loads(line)["object"]["spec"]["devices"]
                if device["attributes"]["uuid"]["string"] == uuid]


@pytest.fixture(scope="class")
def with_dra(machine):
    """15 whole GPUs and two MIG devices."""
    caps = machine.dir / "root/dev/nvidia-caps"
    before = set(caps.iterdir())
    order = ",".join(gpu["uuid"] for gpu in machine.gpus())
    divided = machine.gpus()[15]["uuid"]
    machine.partition(divided, "3g.40gb*2")
    try:
        with installed(machine, "1.37", 17):
            yield machine
    finally:
        machine.sim("driver back")
        machine.sim("boot", "--order", order)
        machine.sim("mig", "--gpu", divided, "--mode", "off")
        for path in set(caps.iterdir()) - before:
            path.unlink()


@pytest.fixture
def dra(with_dra, request):
    yield with_dra
    if getattr(request.node, "failed", False):
        print(with_dra.plugin_logs(), "---- events", with_dra.warnings(), sep="\n")
    remove_pods(with_dra)


@pytest.fixture
def lasting_xid(dra):
    """An XID that lasts until it is cleared. Others end after 80 s, and a pod can need as long to start."""
    dra.sim("set --recovery-action -1")  # otherwise only a reset would end the fault
    yield 48
    dra.sim("set --recovery-action 0")


class TestKubelet137:
    @pytest.mark.ci_main
    def test_pods_get_their_gpus_in_every_way(self, dra):
        writes = slice_writes()
        for name in "claim", "shared":
            make_claim(dra, name)
        pods = by_claim, by_template, plain, first, second = [
            pod_with(dra, "claim"), start_example(dra, "claim"),
            dra.pod("plain", {GPU: 2}), pod_with(dra, "shared"), pod_with(dra, "shared")]
        part = dra.pod("part", {MIG: 1})
        gpus = [uuids_in(dra, pod.running()) for pod in pods]
        assert gpus == [allocated(dra, pod) for pod in pods]
        assert [len(each) for each in gpus] == [1, 2, 2, 1, 1] and gpus[3] == gpus[4] and len(set().union(*gpus)) == 6
        # The node has no toolkit.
        assert dra.run_in(plain, "/bin/load", "libcuda.so.1").strip().endswith("/libcuda.so.1")
        part.running()
        ((gpu, mig),) = [(gpu, mig) for gpu in dra.gpus() for mig in gpu.get("mig", [])
                         if mig["uuid"] in allocated(dra, part)]
        assert dra.driver.mig_nodes(gpu, mig).items() <= part.view().nodes.items()

        (node,) = json.loads(until_printed(dra, "resources", "-o", "json"))["nodes"]
        assert node["resources"] == {GPU: {"capacity": 15, "allocatable": 15, "used": 6},
                                     MIG: {"capacity": 2, "allocatable": 2, "used": 1}}
        assert (node["api"], node["broken"]) == ("dra", 0)
        # A pod that joins a claim after its Prepare is known when ndp next asks the kubelet.
        top = eventually(lambda: len(shown := json.loads(until_printed(dra, "pods", "top", "-o", "json"))["pods"]) >= 6
                         and shown, "top has all pods", 120, pause=1)
        assert {pod["name"]: len(pod["gpus"]) for pod in top} == {
            by_claim.name: 1, by_template.name: 2, plain.name: 2, first.name: 1, second.name: 1, part.name: 1}
        for pod in by_template, plain:
            assert "requests no GPU" not in until_printed(dra, "nothing is wrong with its GPU", "why", pod.name)
        until_printed(dra, f"no node has 10 {GPU} free", "why", dra.pod("large", {GPU: 10}).name)
        until_printed(dra, "its claim none does not exist", "why", pod_with(dra, "none").name)

        first.remove()
        dra.kill(second)
        second.restarted(1)
        assert uuids_in(dra, second) == gpus[4]
        assert slice_writes() == writes

    @pytest.mark.ci_main
    def test_a_fault_keeps_new_pods_off_until_the_gpu_recovers(self, dra, lasting_xid):
        uuid = next(iter(devices(dra)))
        for name in "holds", "waits":
            make_claim(dra, name, request_of(uuid))
        holds = pod_with(dra, "holds").running()
        eventually(lambda: health_of(dra, holds) == "Healthy", "the pod's status has the health")
        writes = slice_writes()
        dra.xid(uuid, lasting_xid)
        (taint,) = eventually(lambda: devices(dra)[uuid]["taints"], "the GPU is tainted")
        assert (taint["key"], taint["value"], taint["effect"]) == ("gpu.nvidia.com/xid", "48", "NoSchedule")
        eventually(lambda: health_of(dra, holds) == "Unhealthy", "the pod's status shows the fault")
        until_printed(dra, "XID 48")
        assert "XID 48" in until_printed(dra, "its GPU is Unhealthy", "why", holds.name)
        holds.remove()
        eventually(lambda: "allocation" not in dra.api("GET", f"{CLAIMS}/holds")["status"], "the GPU is free")

        waits, other = pod_with(dra, "waits"), dra.pod("other", {GPU: 1})
        assert uuid not in uuids_in(dra, other.running())
        until_printed(dra, "its claims do not accept them", "why", waits.name)
        assert "nodeName" not in dra.api("GET", f"{PODS}/{waits.name}")["spec"]
        assert slice_writes() == writes + 1
        version = dra.api("GET", SLICES)["metadata"]["resourceVersion"]
        dra.ndp("health", "clear", uuid)
        assert uuids_in(dra, waits.running()) == {uuid}
        # Until the GPU is probed, it has another taint. The agent publishes that one only if the probe is slow.
        taints = eventually(lambda: taints_since(version, uuid), "the watch has the changes")
        assert taints in ([[]], [["DriverUnavailable"], []])
        assert slice_writes() == writes + 1 + len(taints)

    def test_claims_that_ndp_does_not_serve_fail_alone(self, dra):
        mps = {"apiVersion": "resource.nvidia.com/v1beta1", "kind": "GpuConfig", "sharing": {"strategy": "MPS"}}
        make_claim(dra, "mps", config=[{"opaque": {"driver": "gpu.nvidia.com", "parameters": mps}}])
        label = "resource.kubernetes.io/admin-access"
        dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: "true"}}})
        make_claim(dra, "admin", request_of(adminAccess=True))
        refused = {"MPS": pod_with(dra, "mps"), "adminAccess": pod_with(dra, "admin")}
        dra.pod("plain", {GPU: 1}).running()
        for word, pod in refused.items():
            assert word in event_of(dra, pod, "FailedPrepareDynamicResources")
            assert word in until_printed(dra, "has not prepared the devices of its claim", "why", pod.name)
        dra.api("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {label: None}}})

    @pytest.mark.ci_main
    def test_the_token_reads_only_the_claims_of_its_node(self, dra):
        agent = as_pod_of(dra, OURS)
        for name in "here", "there", "unused":
            make_claim(dra, name)
        pod = pod_with(dra, "here").running()
        elsewhere = dra.pod("there", nodeName="other", resourceClaims=[{"name": "gpu", "resourceClaimName": "there"}])
        own, other = ({"Impersonate-User": f"system:node:{name}"} for name in ["node", "other"])
        try:
            eventually(lambda: dra.api("GET", f"{CLAIMS}/there", headers=other | {"Impersonate-Group": "system:nodes"}),
                       "the other node may read its claim")
            assert agent("GET", f"{CLAIMS}/here", headers=own) == "allowed"
            for name in "there", "unused":
                assert "no relationship" in agent("GET", f"{CLAIMS}/{name}", headers=own)
            assert "forbidden" in agent("GET", f"{CLAIMS}/there", headers=other)
        finally:
            dra.api("DELETE", f"{PODS}/{elsewhere.name}?gracePeriodSeconds=0")
        for path in [f"{CLAIMS}/here", CLAIMS, f"{DRA}/resourceclaims", f"{PODS}/{pod.name}"]:
            assert "forbidden" in agent("GET", path), path
        for path in [CLAIMS, f"{CLAIMS}?watch=1", f"{PODS}/{pod.name}", NODE,
                     "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt"]:
            assert "impersonate" in agent("GET", path, headers=own), path
        for headers in [own | {"Impersonate-Group": "system:masters"}, {"Impersonate-User": "tests"}]:
            assert "impersonate" in agent("GET", f"{CLAIMS}/here", headers=headers)
        for headers in None, own:
            assert "forbidden" in agent("PATCH", f"{CLAIMS}/here/status", {"status": {}}, headers)
            assert "forbidden" in agent("DELETE", f"{CLAIMS}/here", None, headers)
        assert "forbidden" in agent("DELETE", f"{DRA}/deviceclasses/gpu.nvidia.com")

    @pytest.mark.ci_main
    def test_the_token_changes_only_the_slices_of_its_node(self, dra):
        check_rights_to_slices(dra)

    def test_slices_come_back_after_a_restart_of_the_kubelet(self, dra):
        pod = dra.pod("stays", {GPU: 1}).running()
        before = dra.api("GET", SLICE)
        assert before["metadata"]["ownerReferences"][0]["uid"] == dra.api("GET", NODE)["metadata"]["uid"]
        with dra.untouched(pod):
            dra.stop_kubelet()
            dra._start_own_kubelet()
            eventually(lambda: dra.api("GET", SLICE)["metadata"]["uid"] != before["metadata"]["uid"],
                       "the kubelet has deleted the slice, and it is back", 180)
            assert dra.api("GET", SLICE)["spec"]["devices"] == before["spec"]["devices"]
            assert not uuids_in(dra, dra.pod("new", {GPU: 1}).running()) & uuids_in(dra, pod)

    @pytest.mark.ci_main
    def test_an_upgrade_under_load_fails_no_pod(self, dra):
        pod = dra.pod("runs", {GPU: 2}).running()
        uid = dra.api("GET", SLICE)["metadata"]["uid"]
        with dra.untouched(pod):
            load = Load(dra, most=4)
            load.one_more()
            # And from now on with eviction and NVIDIA's hooks.
            upgrade_to_hooks(dra, 17, f"image.tag={dra.version}-next", "dra.evict=true", "dra.evictMinAge=0s")
            load.one_more()
            assert not load.rejected()
        assert dra.api("GET", SLICE)["metadata"]["uid"] == uid
        assert not [each for each in events(dra, "FailedPrepareDynamicResources") if each[0].startswith("load-")]

        with broken_gpu(dra, min(uuids_in(dra, pod))):
            pod.gone()
        published(dra, 17)

    @pytest.mark.ci_main
    def test_pods_keep_their_gpus_over_a_reboot_with_a_late_driver(self, dra):
        make_claim(dra, "claim")
        pods = [pod_with(dra, "claim"), dra.pod("plain", {GPU: 2})]
        before = [(pod.reported_container(), uuids_in(dra, pod), pod.gpu_nodes()) for pod in pods]

        def restarts():
            (plugin,) = dra.plugin_pods(OURS)
            return {each["name"]: each["restartCount"] for each in plugin["status"]["containerStatuses"]}

        fenced = min(before[0][1])
        dra.ndp("health", "fence", fenced, "--reason=RMA")
        first = restarts()["nvidia-device-plugin-ctr"]
        with dra.powered_off():
            dra.sim("boot", "--order", REVERSED)
            dra.sim("driver gone")
        eventually(lambda: restarts()["nvidia-device-plugin-ctr"] > first, "the plugin has started", 180)
        dra.sim("driver back")
        for pod, (container, uuids, nodes) in zip(pods, before, strict=True):
            assert pod.survives(container)
            assert uuids_in(dra, pod) == uuids and pod.gpu_nodes() != nodes
        assert not uuids_in(dra, dra.pod("new", {GPU: 1}).running()) & (before[0][1] | before[1][1])
        assert devices(dra)[fenced]["taints"]
        dra.ndp("health", "unfence", fenced)
        eventually(lambda: "taints" not in devices(dra)[fenced], "the fence is gone")

    def test_the_label_changes_the_api_under_running_pods(self, dra):
        make_claim(dra, "claim")
        by_claim = pod_with(dra, "claim").running()
        with dra.untouched(by_claim):
            dra.label_node({"nvidia.com/ndp.api": "device-plugin"})
            eventually(lambda: dra.offered_gpus() == 14 and not dra.list(SLICES), "the plugin has the free GPUs", 180)
            by_plugin = dra.pod("plugin", {GPU: 13}).running()
            with dra.untouched(by_plugin):
                dra.label_node({"nvidia.com/ndp.api": None})
                eventually(lambda: dra.offered_gpus() == 0, "the scheduler knows that the plugin has none", 180)
                last = dra.pod("last", {GPU: 1}).running()
                assert len(set().union(*(uuids_in(dra, pod) for pod in [by_claim, by_plugin, last]))) == 15
                assert {uuid for uuid, each in devices(dra).items() if "taints" in each} == uuids_in(dra, by_plugin)


@pytest.fixture
def nvidias_class(machine):
    """As the chart of NVIDIA's driver creates it."""
    selects = "device.driver == 'gpu.nvidia.com' && device.attributes['gpu.nvidia.com'].type == 'gpu'"
    machine.api("POST", f"{DRA}/deviceclasses", {
        "metadata": {"name": "gpu.nvidia.com", "annotations": {"meta.helm.sh/release-name": "nvidia"}},
        "spec": {"extendedResourceName": GPU, "selectors": [{"cel": {"expression": selects}}]}})
    yield
    machine.api("DELETE", f"{DRA}/deviceclasses/gpu.nvidia.com")


@pytest.mark.usefixtures("nvidias_class")
def test_kubelet_134_serves_claims_and_starts_no_pod_without_its_gpu(machine):
    """Here the node's label chooses DRA, and the agent gets claims as it must before Kubernetes 1.36."""
    machine.use_kubelet("1.34")
    machine.label_node({"nvidia.com/ndp.api": "dra"})
    values = ["api=device-plugin", "dra.enabled=true", "dra.impersonateNode=false", "migStrategy=none"]
    with installed(machine, "1.34", 16, *values) as notes:
        assert "leaves gpu.nvidia.com to" in notes and f"gpu.nvidia.com also serves {GPU}" in notes
        try:
            plain = machine.pod("plain", {GPU: 1})
            make_claim(machine, "claim")
            pod = pod_with(machine, "claim").running()
            assert uuids_in(machine, pod) == allocated(machine, pod) != set()
            event_of(machine, plain, "FailedScheduling")
            assert "nodeName" not in machine.api("GET", f"{PODS}/{plain.name}")["spec"]
            until_printed(machine, "only from Kubernetes 1.36 on", "why", plain.name)
            agent = as_pod_of(machine, OURS)
            assert agent("GET", f"{CLAIMS}/claim") == "allowed" and "forbidden" in agent("GET", CLAIMS)
        finally:
            print(machine.plugin_logs(), machine.warnings())
            remove_pods(machine)
