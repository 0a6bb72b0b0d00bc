"""Nodes that would get a pod too many or too few."""

import pytest
import yaml

from support import ROOT
from support.shipped.chart import ANY_NODE, NAME, ONE_ON_FULL_NODES, Release


@pytest.mark.parametrize(
    ("labels", "runs"),
    [
        ({}, True),
        ({"eks.amazonaws.com/compute-type": "hybrid", "type": "gpu"}, True),
        ({"eks.amazonaws.com/compute-type": "fargate"}, False),
        ({"type": "virtual-kubelet"}, False),
    ],
)
def test_the_finder_avoids_nodes_that_run_no_daemonsets(labels, runs):
    affinity = Release({"gfd": {"enabled": True}}).pod("-gpu-finder")["affinity"]["nodeAffinity"]
    (term,) = affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
    rules = term["matchExpressions"]
    assert all(each["operator"] == "NotIn" and labels.get(each["key"]) not in each["values"] for each in rules) == runs


def test_the_finder_takes_the_affinity_of_the_worker():
    own = Release({}).pod()["affinity"]
    assert Release({"nfd": {"enabled": True, "worker": {"affinity": own}}}).pod("-gpu-finder")["affinity"] == own


@pytest.mark.parametrize(
    ("values", "warns"),
    [
        ({}, True),
        ({"affinity": {}}, True),
        ({"nodeSelector": {"nvidia.com/gpu": "true"}}, True),
        ({"affinity": None}, False),
        (ANY_NODE, False),
        ({"gfd": {"enabled": True}}, False),
        ({"nodeSelector": {"pool": "gpu", "nvidia.com/gpu.present": "true"}}, False),
        ({"nodeSelector": {}}, False),
    ],
)
def test_a_node_selector_that_is_not_enough_is_a_warning(values, warns):
    assert ("kubernetes.io/os Exists" in Release({"nodeSelector": {"pool": "gpu"}} | values).warnings) == warns


def test_beside_the_operator_with_the_values_of_a_migration():
    values = yaml.safe_load((ROOT / "tests/golden/operator-values.yaml").read_text())
    release = Release(values | {"strictValues": True, "mps": {"enabled": True}})
    for pod, more in [(release.pod(), ONE_ON_FULL_NODES), (release.pod("-mps"), {})]:
        assert set(pod["nodeSelector"]) == {"nvidia.com/gpu.deploy.device-plugin", "nvidia.com/gpu.deploy.client"}
        assert pod["affinity"] == more | {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}}}
        # The Operator waits five minutes for these pods.
        assert pod.get("terminationGracePeriodSeconds", 30) < 300
    assert "nodeSelector:" not in release.warnings


@pytest.mark.parametrize(("values", "after"), [({}, ["device-nodes"]), ({"runtimeClassName": "nvidia"}, [])])
def test_the_plugin_waits_for_the_operator_before_it_opens_the_driver(values, after):
    assert [each["name"] for each in Release(values).pod().get("initContainers", [])] == after
    pod = Release(values | {"devicePlugin": {"waitForOperator": True}}).pod()
    assert [each["name"] for each in pod["initContainers"]] == ["wait-for-operator", *after]
    assert "/run/nvidia/validations" in [each.get("hostPath", {}).get("path") for each in pod["volumes"]]


def test_the_operators_label_for_clients_is_not_enough():
    warnings = Release({"nodeSelector": {"nvidia.com/gpu.deploy.client": "true"}}).warnings
    assert "Add nvidia.com/gpu.deploy.device-plugin" in warnings


def test_an_affinity_without_the_required_labels():
    """As `kubectl ndp migrate` prints it for a plugin that has only preferences."""
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1}]}
    pod = Release({"tolerations": [], "affinity": {
        "nodeAffinity": preferred | {"requiredDuringSchedulingIgnoredDuringExecution": None}}}).pod()
    assert pod["affinity"] == {"nodeAffinity": preferred} | ONE_ON_FULL_NODES and "tolerations" not in pod


def test_the_term_for_full_nodes_keeps_the_users_terms():
    own, (required,) = {"topologyKey": "zone"}, ONE_ON_FULL_NODES["podAntiAffinity"]
    apart = {required: [own], "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1}]}
    release = Release({"affinity": {"podAntiAffinity": apart}, "mps": {"enabled": True}})
    assert release.pod()["affinity"]["podAntiAffinity"] == apart | {
        required: [own, *ONE_ON_FULL_NODES["podAntiAffinity"][required]]}
    assert release.pod("-mps")["affinity"]["podAntiAffinity"] == apart


@pytest.mark.parametrize("values", [{}, {"componentSelectorLabels": {"enabled": True}},
                                    {"selectorLabelsOverride": {"app": "mine"}},
                                    {"selectorLabelsOverride": {"app.kubernetes.io/instance": "r"}}])
def test_the_term_for_full_nodes_selects_only_the_plugins_pods(values):
    release = Release(values | {"mps": {"enabled": True}, "gfd": {"enabled": True}})
    ((term,),) = release.pod()["affinity"]["podAntiAffinity"].values()
    selected = [name for name, spec in release.daemonsets.items()
                if term["labelSelector"]["matchLabels"].items() <= spec["template"]["metadata"]["labels"].items()]
    assert selected == [NAME] and len(release.daemonsets) == 3


def test_an_empty_list_removes_the_term_for_full_nodes():
    apart = {"requiredDuringSchedulingIgnoredDuringExecution": []}
    affinity = Release({"affinity": {"podAntiAffinity": apart}}).pod()["affinity"]
    assert affinity == Release({}).pod()["affinity"] | {"podAntiAffinity": apart}


@pytest.mark.parametrize("agent", [{"enabled": False}, {"labelNode": False}])
def test_without_an_agent_that_could_remove_the_label_no_pod_waits(agent):
    assert "podAntiAffinity" not in Release({"agent": agent}).pod()["affinity"]
