"""Helm refuses a command that would take over another plugin's nodes, or discard the nodes' configuration."""

import copy
import json
import re
import shutil

import pytest
import yaml

from support import ROOT
from support.shipped.chart import ANY_NODE, CHART, NAME, Release
from support.shipped.lookups import api_server, discovery

GPU = "nvidia.com/gpu"
PRESENT = {f"{GPU}.present": "true"}
GKE = {"cloud.google.com/gke-accelerator": "nvidia-l4"}
MARKER = "gke-no-default-nvidia-gpu-device-plugin"
DEFAULT_AFFINITY = yaml.safe_load((CHART / "values.yaml").read_text())["affinity"]
FINDER = {"gfd": {"enabled": True}}
TAINT = {"key": "pool", "value": "b", "effect": "NoSchedule"}
BINDINGS = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"
SLICES = "version: v1\nsharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: 4}]}}\n"
SETTING = "version: v1\nhealth: {evictionDelay: 30m}\n"
NVIDIAS_POD = {"containers": [{"name": "nvidia-device-plugin-ctr"}], "affinity": DEFAULT_AFFINITY}


@pytest.fixture
def refusal(tmp_path, monkeypatch):
    """Helm's error for these values in a cluster with these nodes and objects, or an empty string."""
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path))

    def render(values, *options, nodes=(), objects=(), dra_version="v1"):
        def of(kind):
            return [each for each in objects if each["kind"] == kind]

        answers.clear()
        answers.update(discovery(dra_version))
        answers["/version"] = {"gitVersion": "v1.36.0"}
        answers["/api/v1/nodes"] = {"apiVersion": "v1", "kind": "NodeList", "items": nodes}
        answers[BINDINGS] = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBindingList",
                             "items": of("ClusterRoleBinding")}
        answers[f"/apis/resource.k8s.io/{dra_version}/resourceslices"] = {
            "apiVersion": f"resource.k8s.io/{dra_version}", "kind": "ResourceSliceList", "items": of("ResourceSlice")}
        for group, kind in ("/apis/apps/v1", "DaemonSet"), ("/api/v1", "ConfigMap"):
            for each in of(kind):
                metadata = each["metadata"]
                answers[f"{group}/namespaces/{metadata['namespace']}/{kind.lower()}s/{metadata['name']}"] = each
        try:
            Release(values, *options, *connection)
        except AssertionError as error:
            # Any other error is a mistake in a template.
            (message,) = re.findall(r"execution error at \(.*?\): (.*)", str(error))
            return message
        return ""

    with api_server(tmp_path) as (answers, connection):
        yield render


def node(labels=PRESENT, name="n1", resource=GPU, allocatable="8", ready="True", taints=None):
    return {"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints},
            "status": {"capacity": {resource: "8"}, "allocatable": {resource: allocatable},
                       "conditions": [{"type": "Ready", "status": ready}]}}


def terms(affinity):
    return affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]


def affinity_of(**term):
    required = {"nodeSelectorTerms": [term]}
    return {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}}


def default_without_pool(pool):
    affinity = copy.deepcopy(DEFAULT_AFFINITY)
    for term in terms(affinity):
        term["matchExpressions"].append({"key": "pool", "operator": "NotIn", "values": [pool]})
    return {"affinity": affinity}


def tolerating(**toleration):
    return {"tolerations": [toleration]}


def test_the_chart_recognises_its_default_affinity_by_a_label():
    """If values.yaml lost this label, the chart would take its defaults for a choice, and refuse nothing."""
    assert MARKER in [each["key"] for term in terms(DEFAULT_AFFINITY) for each in term["matchExpressions"]]
    assert f'contains "{MARKER}"' in (CHART / "templates/_takeover.tpl").read_text()


TAKEOVERS = {
    "the defaults": ({}, node()),
    "MIG devices": ({}, node(resource="nvidia.com/mig-1g.10gb")),
    "shares": ({}, node(resource="nvidia.com/gpu.shared")),
    "shares of a renamed GPU": ({}, node(resource="nvidia.com/a100.shared")),
    "a GPU with a suffix": ({}, node(resource="nvidia.com/gpu-a100")),
    "a GPU for virtual machines": ({}, node(resource="nvidia.com/pgpu")),
    "a renamed GPU with its label": ({}, node(PRESENT | {"nvidia.com/a100.product": "A"}, resource="nvidia.com/a100")),
    "one GPU is left": ({}, node(allocatable="1")),
    "not ready": ({}, node(ready="False")),
    "a cloud's label": ({}, node(GKE | {MARKER: "true"})),
    "the chart would label it": (FINDER, node({})),
    "only a preference": ({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 1, "preference": {"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]}}]}}}, node()),
    "all taints are tolerated": ({}, node(taints=[TAINT])),
    "its taint is tolerated": (tolerating(key="pool", value="b"), node(taints=[TAINT])),
    "its taint's key is tolerated": (tolerating(key="pool", operator="Exists"), node(taints=[TAINT])),
    "a taint that repels no pod": (tolerating(key="a"), node(taints=[TAINT | {"effect": "PreferNoSchedule"}])),
    "cordoned": (tolerating(key="a"), node(taints=[TAINT | {"key": "node.kubernetes.io/unschedulable"}])),
}
NO_TAKEOVERS = {
    "no GPU label": ({}, node({})),
    "Google's plugin": ({}, node(GKE)),
    "the old plugin has stopped": ({}, node(allocatable="0")),
    "powered off": ({}, node(ready="Unknown")),
    "a network device": ({}, node(resource="nvidia.com/hostdev")),
    "a network card with any name": ({}, node(resource="nvidia.com/resibp24s0")),
    "a network card beside labelled GPUs": ({}, node(PRESENT | {f"{GPU}.product": "A"}, resource="nvidia.com/rail0")),
    "a network card for GPUDirect": ({}, node(resource="nvidia.com/gpudirect")),
    "another vendor's GPU": ({}, node(PRESENT | {"amd.com/gpu.product": "A"}, resource="amd.com/gpu")),
    "another key is tolerated": (tolerating(key="a", operator="Exists"), node(taints=[TAINT])),
    "another value is tolerated": (tolerating(key="pool", value="a"), node(taints=[TAINT])),
    "another effect is tolerated": (tolerating(operator="Exists", effect="NoExecute"), node(taints=[TAINT])),
    "a virtual node gets no label": (FINDER, node({"type": "virtual-kubelet"})),
    "another pool gets the labels": (FINDER | {"nfd": {"worker": {"nodeSelector": {"pool": "a"}}}}, node({})),
    "its pool is excluded": (default_without_pool("b"), node(PRESENT | {"pool": "b"})),
    "only labels": (FINDER | {"devicePlugin": {"enabled": False}}, node()),
    "a canary": ({"nodeSelector": {"canary": "true"}}, node(PRESENT | {"canary": "true"})),
    "a migration": (ANY_NODE, node()),
    "the advice of the message": ({"nodeSelector": {"kubernetes.io/os": "linux"}},
                                  node(PRESENT | {"kubernetes.io/os": "linux"})),
}


@pytest.mark.parametrize("scene", TAKEOVERS)
def test_an_installation_on_the_node_of_another_plugin_is_refused(refusal, scene):
    values, served = TAKEOVERS[scene]
    said = refusal(values, nodes=[node({}, "cpu", "cpu"), served])
    assert "advertises GPUs on 1 node(s): n1." in said and "docs/migrate.md" in said
    assert "just uninstalled that plugin or ndp, retry when these nodes have no allocatable GPUs" in said


@pytest.mark.parametrize("scene", NO_TAKEOVERS)
def test_a_node_that_gets_no_ndp_or_is_chosen_refuses_no_installation(refusal, scene):
    values, served = NO_TAKEOVERS[scene]
    assert refusal(values, nodes=[served]) == ""


def resource_slice(**spec):
    return {"kind": "ResourceSlice", "metadata": {"name": "s"},
            "spec": {"driver": "gpu.nvidia.com", "nodeName": "n1", "devices": [{"name": "gpu-0"}]} | spec}


@pytest.mark.parametrize("version", ["v1", "v1beta2", "v1beta1"])
@pytest.mark.parametrize(("values", "labels"), [({}, PRESENT), (FINDER, {})])
def test_an_installation_on_the_node_of_a_dra_driver_is_refused(refusal, version, values, labels):
    nodes = [node(labels, name, "cpu") for name in ("n1", "n2")]
    said = refusal(values, nodes=nodes, objects=[resource_slice(), resource_slice()], dra_version=version)
    assert "a DRA driver already publishes the GPUs of 1 node(s): n1." in said and "docs/migrate.md" in said


NO_DRA_CONFLICTS = {
    "only ComputeDomains": ({}, PRESENT, resource_slice(driver="compute-domain.nvidia.com")),
    "no devices": ({}, PRESENT, resource_slice(devices=None)),
    "a deleted node": ({}, PRESENT, resource_slice(nodeName="n2")),
    "no node": ({}, PRESENT, resource_slice(nodeName=None, allNodes=True)),
    "no GPU label": ({}, {}, resource_slice()),
    "ndp waits for the driver": ({"api": "dra"}, PRESENT, resource_slice()),
    "ndp sees the driver": ({"dra": {"enabled": True}}, PRESENT, resource_slice()),
    "a migration": (ANY_NODE, PRESENT | {"kubernetes.io/os": "linux"}, resource_slice()),
}


@pytest.mark.parametrize("scene", NO_DRA_CONFLICTS)
def test_other_resource_slices_or_values_refuse_no_installation(refusal, scene):
    values, labels, published = NO_DRA_CONFLICTS[scene]
    assert refusal(values, nodes=[node(labels, resource="cpu")], objects=[published]) == ""


def test_a_cluster_without_dra_or_an_upgrade_needs_no_resource_slices(refusal):
    nodes = [node(resource="cpu")]
    assert refusal({}, nodes=nodes, dra_version="") == ""
    assert refusal({}, "--is-upgrade", nodes=nodes, objects=[resource_slice()]) == ""


def installed(values, release="r", namespace="gpus", chart=CHART):
    """The objects of a release, with Helm's annotations."""
    objects = Release(values, f"--namespace={namespace}", chart=chart).objects
    objects = json.loads(json.dumps(objects).replace(NAME, f"{release}-nvidia-device-plugin"))
    for each in objects:
        each["metadata"]["annotations"] = {"meta.helm.sh/release-name": release,
                                           "meta.helm.sh/release-namespace": namespace}
    return objects


def test_an_upgrade_whose_daemonset_was_deleted_is_not_an_installation(refusal):
    assert refusal({}, "--is-upgrade", nodes=[node()], objects=installed({}, "nvdp")) == ""


POOL_A, POOL_B = ({"nodeSelector": {"pool": pool}} for pool in "ab")
IN_POOL_A = affinity_of(matchExpressions=[{"key": "pool", "operator": "In", "values": ["a"]}])
BY_NAME = affinity_of(matchFields=[{"key": "metadata.name", "operator": "In", "values": ["n1"]}])
LABELLED, UNLABELLED = [node(PRESENT | {"pool": "a"})], [node({"pool": "a"})]
BOTH_POOLS = [*LABELLED, node(PRESENT | {"pool": "b"}, "n2")]


@pytest.mark.parametrize(("first", "second", "nodes", "refused"), [
    ({}, {}, LABELLED, True),
    ({}, {}, [], True),
    (POOL_A, {}, LABELLED, True),
    (POOL_A, POOL_A, LABELLED, True),
    (ANY_NODE, ANY_NODE, [node({"kubernetes.io/os": "linux"})], True),
    (IN_POOL_A, FINDER, UNLABELLED, True),
    ({}, POOL_B, BOTH_POOLS, True),
    ({}, BY_NAME, BOTH_POOLS, True),
    ({}, default_without_pool("a"), BOTH_POOLS, True),
    (POOL_A, IN_POOL_A, BOTH_POOLS, True),
    (POOL_A, POOL_A, [], True),
    (POOL_A, {}, [], True),
    (POOL_A, POOL_B, BOTH_POOLS, False),
    (default_without_pool("b"), POOL_B, BOTH_POOLS, False),
    ({}, POOL_B, LABELLED, False),
    (IN_POOL_A, {}, UNLABELLED, False),
    (BY_NAME, {}, UNLABELLED, False),
    ({"nodeSelector": {"role": ""}} | ANY_NODE, {}, [node({"role": "", "kubernetes.io/os": "linux"})], False),
    (POOL_A, POOL_B, [], False),
    (POOL_A, default_without_pool("a"), [], False),
    (FINDER | {"devicePlugin": {"enabled": False}}, {}, [], False),
])
def test_a_second_release_needs_other_nodes(refusal, first, second, nodes, refused):
    said = refusal(second, nodes=nodes, objects=installed(first, "nvdp", "other"))
    assert "already installed as the release nvdp in the namespace other" in said if refused else said == ""


def test_a_subchart_with_an_alias_is_found(refusal, tmp_path):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    file = chart / "Chart.yaml"
    file.write_text(file.read_text().replace("name: ndp", "name: nvidia-device-plugin"))
    assert "the release stack" in refusal({}, objects=installed({}, "stack", chart=chart))


def test_a_tenants_copy_or_a_release_that_is_being_removed_refuses_nothing(refusal):
    objects = installed({}, "nvdp", "other")
    assert refusal({}, objects=[each for each in objects if each["kind"] != "ClusterRoleBinding"]) == ""
    assert refusal({}, objects=[each for each in objects if each["kind"] != "DaemonSet"]) == ""
    for each in objects:
        each["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert refusal({}, objects=objects) == ""


def config_map(name, files):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "gpus"}, "data": files}


def nvidias(files):
    pod = NVIDIAS_POD | {"volumes": [{"name": "available-configs", "configMap": {"name": "theirs"}}] if files else []}
    return [config_map("theirs", files),
            {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": NAME, "namespace": "gpus"},
             "spec": {"template": {"spec": pod}}}]


def test_an_upgrade_of_nvidias_release_must_keep_or_drop_its_configuration(refusal):
    def upgrade(values, files):
        return refusal(values, "--is-upgrade", nodes=[node()], objects=nvidias(files))

    files = {"config": SLICES}
    assert "its settings would be lost. See docs/migrate.md" in upgrade({}, files)
    assert 'use the file "config" of ConfigMap theirs' in upgrade({"config": {"map": {"default": SETTING}}}, files)
    (drop,) = re.findall(r"`(config: {default: default, map: .*?)`", (ROOT / "docs/reference/install.md").read_text())
    for values in {"config": {"map": files}}, {"config": {"name": "theirs"}}, yaml.safe_load(drop):
        assert upgrade(values, files) == ""
    assert upgrade({}, {}) == ""


ONLY_FILE = {"map": {"config": SLICES}}
TWO_FILES = {"map": {"config": SLICES, "whole": "version: v1\n"}}
PASTED = {"map": {"default": SETTING}}
MERGED = {"map": {"config": SLICES, "default": SETTING}}


# With a second key `config` in the values file, Helm keeps only the pasted block.
@pytest.mark.parametrize(("before", "after", "refused"), [
    (ONLY_FILE, MERGED, True),
    (ONLY_FILE, PASTED, True),
    (TWO_FILES | {"default": "config"}, PASTED, True),
    ({"name": "mine"}, PASTED, True),
    (ONLY_FILE, MERGED | {"default": "default"}, False),
    (ONLY_FILE, MERGED | {"default": "config"}, False),
    (ONLY_FILE, MERGED | {"fallbackStrategies": ["empty"]}, False),
    (ONLY_FILE, {"map": {"default": SLICES}}, False),
    (ONLY_FILE | {"fallbackStrategies": ["named", "empty"]}, MERGED, False),
    (MERGED | {"default": "config"}, MERGED, False),
    ({"map": {"default": SLICES}}, PASTED, False),
    ({}, PASTED, False),
])
def test_a_new_file_default_must_not_displace_the_file_in_use(refusal, before, after, refused):
    objects = [*installed({"config": before}), config_map("mine", ONLY_FILE["map"])]
    said = refusal({"config": after}, "--is-upgrade", objects=objects)
    assert 'your nodes use the file "config"' in said if refused else said == ""
