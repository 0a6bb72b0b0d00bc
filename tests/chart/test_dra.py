"""What the values `api` and `dra` add, and that nothing is added without them."""

import json
import pathlib
import re

import pytest

from support.shipped.chart import NAME, Release, env, host_folders, run_helm, volumes

NEW = "--kube-version=1.36.0"
REGISTRY = "/var/lib/kubelet/plugins_registry"


def claim_rights(release):
    rules = [rule for each in release.objects for rule in each.get("rules", [])]
    return {verb for rule in rules for verb in rule["verbs"] if "resourceclaims" in rule["resources"] or ":" in verb}


def served(release):
    """The name of the class for each resource name."""
    return {spec["extendedResourceName"]: name for name, spec in release.specs("DeviceClass").items()
            if "extendedResourceName" in spec}


@pytest.mark.parametrize("values", [
    {},
    {"api": "device-plugin", "config": {"map": {"default": "api: dra"}}, "dra": {"resources": ["a100"]}},
    {"api": "dra", "devicePlugin": {"enabled": False}, "gfd": {"enabled": True}},
])
def test_without_dra_there_is_no_object_right_or_mount_for_it(values):
    release = Release(values, NEW)
    text = json.dumps(release.objects)
    for word in ["resource.k8s.io", "impersonate", "plugins_registry", '"NDP_DRA"']:
        assert word not in text
    assert "DRA" not in release.warnings


@pytest.mark.parametrize(("values", "api"), [
    ({"api": "dra"}, "dra"),
    ({"dra": {"enabled": True}}, None),
    ({"config": {"map": {"default": "api: dra"}}}, None),
    ({"devicePlugin": {"env": {"NDP_API": "dra"}}}, "dra"),
])
def test_each_way_to_ask_for_dra_gets_all_that_it_needs(values, api):
    release = Release(values | {"runtimeClassName": "nvidia", "kubeletDir": "/data/kubelet"}, NEW)
    pod = release.pod()
    assert env(pod).get("NDP_API") == api and env(pod, "agent")["NDP_DRA"] == "true"
    assert not {"NDP_DRA_ADMIN_ACCESS", "NDP_DRA_EVICT"} & set(env(pod))
    assert volumes(pod, "nvidia-device-plugin-ctr")[REGISTRY]["hostPath"]["path"] == "/data/kubelet/plugins_registry"
    assert {"/", "/var/run/cdi"} <= host_folders(pod)
    assert not any("hostPath" in each for each in volumes(pod, "agent").values())
    assert f"{NAME}-agent-slices" in release.specs("ValidatingAdmissionPolicyBinding")
    assert {"gpu.nvidia.com", "mig.nvidia.com", "gpu.ndp.nvidia.com"} <= set(release.specs("DeviceClass"))


def test_the_agent_reads_all_claims_only_if_the_server_cannot_limit_it():
    assert claim_rights(Release({"api": "dra"}, NEW)) == {"impersonate-on:associated-node:get",
                                                          "impersonate:associated-node"}
    assert claim_rights(Release({"api": "dra", "dra": {"impersonateNode": False}}, NEW)) == {"get"}
    old = Release({"api": "dra", "dra": {"evict": True, "adminAccess": True}}, "--kube-version=1.35.4-gke.1")
    assert claim_rights(old) == {"get"}
    assert not served(old) and "only pods with claims" in old.warnings
    assert env(old.pod())["NDP_DRA_EVICT"] == env(old.pod())["NDP_DRA_ADMIN_ACCESS"] == "true"


def test_the_class_for_memory_selects_nodes_that_enforce_it_unless_others_are_allowed():
    def selects(release):
        return release.specs("DeviceClass")["gpu-memory.ndp.nvidia.com"]["selectors"][0]["cel"]["expression"]

    strict = Release({"api": "dra"}, NEW)
    assert selects(strict).endswith(".?memoryEnforced.orValue(false)")
    assert "NDP_DRA_MEMORY_SHARES" not in env(strict.pod())
    lax = Release({"api": "dra", "dra": {"memoryShares": True, "unenforcedShares": True}}, NEW)
    assert selects(lax).endswith(".?memoryEnforced.hasValue()") and env(lax.pod())["NDP_DRA_MEMORY_SHARES"] == "true"


def test_released_classes_stay():
    file = pathlib.Path(__file__).parents[1] / "integration/released/names.txt"
    released = set(re.findall("(?m)^class (.*)", file.read_text()))
    classes = Release({"api": "dra", "dra": {"memoryShares": True}}, NEW).specs("DeviceClass")
    assert released and not released - classes.keys()


@pytest.mark.parametrize("section", ["timeSlicing", "mps"])
def test_the_names_of_shares_get_classes(section):
    files = {"a": "sharing: {timeSlicing: {renameByDefault: true, resources: [{name: nvidia.com/gpu, replicas: 2}]}}",
             "b": "sharing: {timeSlicing: {resources: [{name: gpu, rename: small, replicas: 2}, 3]}}",
             "c": "sharing: {timeSlicing: [1]}", "d": "sharing: 1"}
    files = {name: text.replace("timeSlicing", section) for name, text in files.items()}
    release = Release({"api": "dra", "migStrategy": "none", "config": {"map": files, "default": "a"}}, NEW)
    assert set(served(release)) == {"nvidia.com/gpu", "nvidia.com/gpu.shared", "nvidia.com/small"}


def test_resource_names_get_classes():
    named = "resources: {gpus: [{pattern: '*A100*', name: A100_big}], mig: [{pattern: 1g.5gb, name: nvidia.com/small}]}"
    values = {"api": "dra", "dra": {"resources": ["nvidia.com/t4", "gpu"]}, "config": {"map": {"default": named}}}
    classes = served(Release(values | {"migStrategy": "none"}, NEW))
    assert set(classes) == {f"nvidia.com/{name}" for name in ["gpu", "t4", "A100_big", "small"]}
    assert all(re.fullmatch(r"[a-z0-9-]+\.ndp\.nvidia\.com", name) for name in classes.values())
    assert {"nvidia.com/mig-1g.10gb.me", "nvidia.com/mig-7g.141gb"} <= set(served(Release(values, NEW)))
    assert not Release({"api": "dra", "dra": {"classes": False}}, NEW).specs("DeviceClass")


@pytest.mark.parametrize(("values", "version", "message"), [
    ({"api": "DRA"}, NEW, "api"),
    ({"api": "dra"}, "--kube-version=1.33.9", "api: DRA needs Kubernetes 1.34"),
    ({"dra": {"enabled": True}, "agent": {"enabled": False}}, NEW, "dra.enabled: with DRA, the agent"),
    ({"api": "dra", "dra": {"resources": ["a'||true"]}}, NEW, "dra.resources: "),
    ({"api": "dra", "dra": {"resources": ["amd.com/gpu"]}}, NEW, "expected e.g. nvidia.com/a100"),
])
def test_values_that_cannot_work_are_refused(tmp_path, values, version, message):
    result = run_helm(tmp_path, values, version)
    assert result.returncode != 0 and message in result.stderr


def with_file(text):
    return {"config": {"map": {"default": text}}}


@pytest.mark.parametrize(("values", "why"), [
    ({}, ""),
    (with_file("sharing: {timeSlicing: {renameByDefault: false, resources: [{name: gpu, replicas: 2}]}}"), ""),
    ({"dra": {"resources": ["mig-9g.1gb"]}}, ""),
    ({"config": {"name": "mine"}, "dra": {"oneGpuClass": True}}, ""),
    ({"config": {"name": "mine"}}, "config.name"),
    ({"dra": {"oneGpuClass": False}}, "dra.oneGpuClass is false"),
    ({"migStrategy": "single"}, "migStrategy single"),
    (with_file("flags: {migStrategy: single}"), "migStrategy single"),
    ({"dra": {"resources": ["a100"]}}, "other resource names"),
    (with_file("resources: {gpus: [{pattern: '*A100*', name: a100}]}"), "other resource names"),
    (with_file("sharing: {timeSlicing: {renameByDefault: true, resources: [{name: gpu}]}}"), "other resource names"),
])
def test_one_class_serves_claims_and_plain_pods_or_a_warning_says_why_not(values, why):
    release = Release({"api": "dra"} | values, NEW)
    serving = [name for name, spec in release.specs("DeviceClass").items()
               if spec.get("extendedResourceName") == "nvidia.com/gpu"]
    assert serving == ["gpu.ndp.nvidia.com" if why else "gpu.nvidia.com"]
    assert ("Quotas: " in release.warnings) == bool(why) and why in release.warnings


def test_before_1_36_the_test_pod_has_a_claim_and_quotas_need_the_class():
    old = Release({"api": "dra"}, "--kube-version=1.34.3")
    name = f"{NAME}-test"
    pod = old.specs("Pod")[name]
    assert pod["containers"][0]["resources"] == {"claims": [{"name": "gpu"}]}
    assert pod["resourceClaims"] == [{"name": "gpu", "resourceClaimTemplateName": name}]
    assert name in old.specs("ResourceClaimTemplate") and "counts no claim" in old.warnings
    mig = Release({"api": "dra", "test": {"resource": "nvidia.com/mig-1g.10gb"}}, "--kube-version=1.34.3")
    assert "== '1g.10gb'" in str(mig.specs("ResourceClaimTemplate")[name])
    for release in Release({"api": "dra"}, NEW), Release({"dra": {"enabled": True}}, "--kube-version=1.34.3"):
        assert "resourceClaims" not in release.specs("Pod")[name] and not release.specs("ResourceClaimTemplate")


@pytest.mark.parametrize("one", [True, False])
def test_a_class_gives_up_its_name_before_another_takes_it(one):
    specs = Release({"api": "dra", "dra": {"oneGpuClass": one}}, NEW).specs("DeviceClass").values()
    serves = ["extendedResourceName" in spec for spec in specs]
    assert serves == sorted(serves)


@pytest.mark.parametrize("one_class", [True, False])
def test_argo_cd_first_applies_the_classes_without_a_resource_name(one_class):
    release = Release({"api": "dra", "dra": {"oneGpuClass": one_class}}, "--kube-version=1.36.0")
    assert {("extendedResourceName" in each["spec"], each["metadata"]["annotations"]["argocd.argoproj.io/sync-wave"])
            for each in release.objects if each["kind"] == "DeviceClass"} == {(False, "-2"), (True, "-1")}
