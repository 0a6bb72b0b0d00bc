"""A cluster without Node Feature Discovery: a new node gets its labels, and the tokens can do nothing else."""

import contextlib
import urllib.error

import pytest

from support import ROOT
from support.cluster.agent import CRD, CRDS, FEATURE, FEATURES
from support.cluster.cluster import DAEMONSETS, NODE, OURS, PODS
from support.cluster.rights import OTHER, OWNER, as_pod_of
from support.sim.node import GPU, eventually

FINDER = f"{OURS}-gpu-finder"
EVENTS = "/api/v1/namespaces/default/events"
PCI = "feature.node.kubernetes.io/pci-10de.present"
PRODUCT = "nvidia.com/gpu.product"
NODE_NAME = "nfd.node.kubernetes.io/node-name"

pytestmark = pytest.mark.ci_feature


def labels(cluster):
    return cluster.api("GET", NODE)["metadata"]["labels"]


def remove_labels(cluster):
    cluster.label_node({name: None for name in labels(cluster) if name.startswith(("nvidia.com/", "feature."))})


@pytest.fixture(scope="module")
def cluster(machine):
    machine.use_kubelet("1.37")
    remove_labels(machine)
    machine.api("POST", "/api/v1/nodes", {"metadata": {"name": "other"}})
    try:
        machine.deploy("install", "gfd.enabled=true", "agent.nodeCondition=true")
        # The real /sys has no GPU.
        device = machine.dir / "sys/bus/pci/devices/0000:01:00.0"
        device.mkdir(parents=True)
        (device / "vendor").write_text("0x10de")
        (device / "class").write_text("0x030200")
        spec = machine.api("GET", f"{DAEMONSETS}/{FINDER}")["spec"]["template"]["spec"]
        spec["volumes"].append({"name": "sim", "hostPath": {"path": f"{machine.dir}/sys"}})
        spec["containers"][0]["volumeMounts"].append({"name": "sim", "mountPath": "/sim/sys"})
        spec["containers"][0]["env"].append({"name": "HOST_ROOT", "value": "/sim"})
        assert not machine.plugin_pods(OURS)
        machine.api("PATCH", f"{DAEMONSETS}/{FINDER}", {"spec": {"template": {"spec": spec}}})
        machine.rolled_out()
        eventually(lambda: labels(machine)[PRODUCT], "the node has labels")
        yield machine
    finally:
        print(machine.plugin_logs())
        machine.api("DELETE", OTHER)
        machine.clean()
        remove_labels(machine)
        machine.label_node({PCI: "true"})


@pytest.fixture(scope="module")
def agent(cluster):
    return as_pod_of(cluster, OURS)


def metadata(**fields):
    return {"metadata": fields}


def test_a_pod_that_selects_the_product_runs(cluster):
    pod = cluster.pod("selects", {GPU: 1}, nodeSelector={PRODUCT: labels(cluster)[PRODUCT]}).running()
    assert len(pod.gpu_nodes()) == 1


def test_no_token_reads_a_pod(cluster, agent):
    own = f"/api/v1/namespaces/kube-system/pods/{cluster.plugin_pods(OURS)[0]['metadata']['name']}"
    for attempt in [agent, as_pod_of(cluster, FINDER)]:
        for path in ["/api/v1/pods", "/api/v1/pods?watch=1", PODS, own, f"{own}/log", f"{NODE}/proxy/pods", EVENTS,
                     f"{DAEMONSETS}/kube-proxy"]:
            assert "forbidden" in attempt("GET", path), path


def test_every_label_of_ndp_is_allowed(agent):
    files = list((ROOT / "tests/golden/labels").iterdir())
    assert files
    for file in files:
        wanted = {line.partition("=")[0]: "a" for line in file.read_text().splitlines()}
        assert agent("PATCH", NODE, metadata(labels=wanted)) == "allowed", file


def test_a_node_can_be_labelled_as_full_only_with_its_own_uid(cluster, agent):
    uid = cluster.api("GET", NODE)["metadata"]["uid"]
    assert agent("PATCH", NODE, metadata(labels={"nvidia.com/ndp.full": uid})) == "allowed"
    assert "the UID of its node" in agent("PATCH", NODE, metadata(labels={"nvidia.com/ndp.full": "another"}))


@pytest.mark.parametrize("part", ["", "/status"])
def test_other_nodes_and_other_metadata_are_refused(agent, part):
    assert agent("PATCH", NODE + part, metadata(labels={PRODUCT: None})) == "allowed"
    assert "only the node on which it runs" in agent("PATCH", OTHER + part, metadata(labels={PRODUCT: "a"}))
    for name in ["node-restriction.kubernetes.io/pci", "node-role.kubernetes.io/control-plane", "kubernetes.io/os",
                 "nvidia.com/device-plugin.config", "nvidia.com/mig.config", "nvidia.com/gpu.present",
                 "nvidia.com/gpu.deploy.driver", f"a.{PRODUCT}", f"{PRODUCT}s"]:
        assert "only its own labels" in agent("PATCH", NODE + part, metadata(labels={name: "a"})), name
    for removed in [{"kubernetes.io/os": None}, {"nvidia.com/gpu.present": None}, None]:
        assert "only its own labels" in agent("PATCH", NODE + part, metadata(labels=removed))
    assert "only its own annotations" in agent("PATCH", NODE + part, metadata(annotations={"a": "b"}))
    assert "finalizers of a node" in agent("PATCH", NODE + part, metadata(finalizers=["a.b/c"]))
    assert "owner" in agent("PATCH", NODE + part, metadata(ownerReferences=[OWNER]))


def test_the_spec_and_the_rest_of_the_status_are_refused(cluster, agent):
    eventually(lambda: "GPUHealthy" in [each["type"] for each in cluster.api("GET", NODE)["status"]["conditions"]],
               "the agent sets its condition")
    for spec in [{"unschedulable": True}, {"taints": [{"key": "a", "effect": "NoExecute"}]}]:
        assert "cannot change the spec" in agent("PATCH", NODE, {"spec": spec})
    for status in [{"allocatable": {"cpu": "999"}}, {"addresses": None}, {"nodeInfo": {"kubeletVersion": "v1"}},
                   {"conditions": [{"type": "Ready", "status": "False"}]}, {"conditions": None}]:
        assert "only the condition GPUHealthy" in agent("PATCH", f"{NODE}/status", {"status": status}), status
    assert "forbidden" in agent("DELETE", NODE)


def test_the_finder_can_only_add_its_labels(cluster):
    finder = as_pod_of(cluster, FINDER)
    assert "only the node on which it runs" in finder("PATCH", OTHER, metadata(labels={PCI: "true"}))
    for change in [metadata(labels={PCI: None}), metadata(labels={"a": "b"}), metadata(annotations={"a": "b"})]:
        assert "only its own labels" in finder("PATCH", NODE, change)
    assert "cannot change the spec" in finder("PATCH", NODE, {"spec": {"unschedulable": True}})


def test_events_of_others_are_refused(cluster, agent):
    def event(about="node", kind="Node", host="node", component="ndp"):
        return {"metadata": {"name": f"{about}.test"}, "reason": "Test",
                "source": {"component": component, "host": host},
                "involvedObject": {"kind": kind, "name": about, "uid": about}}

    assert agent("POST", EVENTS, event()) == "allowed"
    for forged in [event(host="other"), event(component="kubelet"), event() | {"reportingComponent": "kubelet"}]:
        assert "only its own events" in agent("POST", EVENTS, forged)
    for forged in [event("other"), event("other", "Pod"), event(kind="Deployment")]:
        assert "only about pods and the node" in agent("POST", EVENTS, forged)
    assert "must be named" in agent("POST", EVENTS, event() | metadata(name="other.test"))
    assert "cannot add finalizers" in agent("POST", EVENTS, event() | metadata(name="node.test", finalizers=["a.b/c"]))
    cluster.api("POST", EVENTS, event(component="kubelet"))
    assert "only its own events" in agent("PATCH", f"{EVENTS}/node.test", event())


def test_node_feature_discovery_comes_and_gets_only_the_own_labels(cluster, agent):
    cluster.api("POST", CRDS, CRD)
    try:
        eventually(lambda: cluster.names(FEATURES) is not None, "the type is known")
        # The object of an earlier pod. To change its owners needs a right of its own.
        with contextlib.suppress(urllib.error.HTTPError):  # the agent may have been faster
            cluster.api("POST", FEATURES, {"apiVersion": "nfd.k8s-sigs.io/v1alpha1", "kind": "NodeFeature",
                                           **metadata(name="nvidia-features-for-node")})
        cluster.label_node({"feature.node.kubernetes.io/kernel-version.major": "6"})
        eventually(lambda: cluster.api("GET", FEATURE)["metadata"]["ownerReferences"], "the agent takes it over")
        own = cluster.api("GET", FEATURE)
        assert own["spec"]["labels"].items() <= labels(cluster).items()
        assert agent("PUT", FEATURE, own) == "allowed"
        for name, node in [("nvidia-features-for-other", "other"), ("second", "node")]:
            assert "only the node" in agent("POST", FEATURES, own | metadata(name=name, labels={NODE_NAME: node}))
        for change, says in [({"labels": {NODE_NAME: "other"}}, "only the node"),
                             ({"finalizers": ["a.b/c"]}, "cannot add finalizers")]:
            assert says in agent("PUT", FEATURE, own | {"metadata": own["metadata"] | change})
        for spec in [{"labels": {"nvidia.com/device-plugin.config": "a"}}, {"features": {"flags": {"a": {}}}}]:
            assert "only its own labels" in agent("PUT", FEATURE, own | {"spec": spec})
        assert "cannot delete" in agent("DELETE", FEATURE)
    finally:
        cluster.api("DELETE", f"{CRDS}/{CRD['metadata']['name']}")


def test_labels_without_the_plugin(cluster):
    cluster.deploy("upgrade", "gfd.enabled=true", "devicePlugin.enabled=false",
                   configs={"default": "sharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: 3}]}}"})
    eventually(lambda: labels(cluster)["nvidia.com/gpu.replicas"] == "3", "the labels are of the new pod", 180)
    eventually(lambda: cluster.offered_gpus() == 0, "no GPU is offered")
