"""The labels and resources that admission policies require of pods."""

import pytest

from support.shipped.chart import NAME, Release

GPU, COMPONENT = "nvidia.com/gpu", "app.kubernetes.io/component"
ON = {"enabled": True}
DRA = ["--kube-version=1.34.2", "--api-versions=resource.k8s.io/v1"]
ALL_PODS = {"strictValues": True, "dra": ON, "mps": ON, "gfd": ON, "networkPolicy": ON, "podMonitor": ON,
            "nodeSelector": {"nvidia.com/gpu.deploy.device-plugin": "true"}}


def pod_labels(release):
    """By the suffix of the pod's or DaemonSet's name."""
    return {each["metadata"]["name"].removeprefix(NAME): each["spec"].get("template", each)["metadata"]["labels"]
            for each in release.objects if each["kind"] in ("DaemonSet", "Pod")}


@pytest.mark.parametrize(("values", "pods"), [
    (ALL_PODS, {"", "-mps", "-gpu-finder", "-end-claims", "-test"}),
    ({"gfd": ON, "devicePlugin": {"enabled": False}}, {"-labels", "-gpu-finder"})])
def test_every_pod_gets_the_labels_as_strings_and_nothing_else_changes(values, pods):
    given = {COMPONENT: "gpu", "cost": 20250101, "inject": False, "backup": "no", "empty": "", "removed": None}
    expected = Release(values, *DRA)
    assert set(pod_labels(expected)) == pods
    for labels in pod_labels(expected).values():
        labels.update({COMPONENT: "gpu", "cost": "20250101", "inject": "false", "backup": "no", "empty": ""})
    release = Release(values | {"podLabels": given}, *DRA)
    assert release.objects == expected.objects and release.warnings == expected.warnings


@pytest.mark.parametrize(("values", "key"), [
    ({}, "app.kubernetes.io/name"),
    ({"componentSelectorLabels": ON}, COMPONENT),
    ({"selectorLabelsOverride": {"app": "mine"}}, "app"),
    ({"selectorLabelsOverride": {"app": "mine"}}, "app.kubernetes.io/instance")])
def test_a_key_of_a_selector_is_ignored_with_a_warning(values, key):
    release = Release(ALL_PODS | values | {"podLabels": {key: "mine", "team": "ml"}}, *DRA)
    assert release.objects == Release(ALL_PODS | values | {"podLabels": {"team": "ml"}}, *DRA).objects
    assert release.warnings.count("podLabels") == 1 and f"podLabels: the key {key} is ignored" in release.warnings


def test_the_finders_own_labels_take_precedence():
    release = Release({"podLabels": {"team": "ml"}, "nfd": ON | {"worker": {"labels": {"team": "nodes"}}}})
    teams = {name: labels["team"] for name, labels in pod_labels(release).items()}
    assert teams == {"": "ml", "-test": "ml", "-gpu-finder": "nodes"}


@pytest.mark.parametrize(("api", "test", "expected"), [
    (None, {}, {"limits": {GPU: 1}}),
    (None, {"resources": {"requests": {"cpu": 0}, "limits": None}}, {"requests": {"cpu": 0}, "limits": {GPU: 1}}),
    (None, {"resource": "nvidia.com/a100", "resources": {"limits": {"memory": "1Gi"}}},
     {"limits": {"memory": "1Gi", "nvidia.com/a100": 1}}),
    (None, {"resources": {"requests": {GPU: 2}, "limits": {GPU: 2}}}, {"limits": {GPU: 1}}),
    ("dra", {"resources": {"limits": {"cpu": 0.5, GPU: 1}}}, {"limits": {"cpu": 0.5}, "claims": [{"name": "gpu"}]})])
def test_the_test_pods_resources_merge_with_its_gpu(api, test, expected):
    release = Release({"strictValues": True, "api": api, "test": test, "resources": {"limits": {"cpu": 3}}}, *DRA)
    assert release.specs("Pod")[f"{NAME}-test"]["containers"][0]["resources"] == expected


def test_a_misplaced_resource_of_the_test_pod_is_a_warning():
    warnings = Release({"test": {"resources": {"memory": "1Gi"}}}).warnings
    assert '"test.resources.memory": unknown key. Expected requests or limits.' in warnings
