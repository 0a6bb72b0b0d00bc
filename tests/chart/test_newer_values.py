"""The values that NVIDIA's chart got after 0.20.0."""

import pytest

from support.shipped.chart import MPS, NAME, Release, container, env, host_folders, run_helm
from support.shipped.lookups import api_server

PLUGIN, MPS_PODS = "nvidia-device-plugin-ctr", "-mps"
WITH_MPS = {"strictValues": True, "config": {"map": {"default": MPS}}}
NO_MPS = {"strictValues": True, "mps": {"disableMPS": True}}


def limit(memory):
    return {"resources": {"limits": {"memory": memory}}}


def limits(pod):
    return {each["name"]: each["resources"]["limits"]["memory"] for each in pod["containers"]}


def test_each_component_gets_its_own_resources():
    release = Release(WITH_MPS | limit("1Gi") | {"devicePlugin": limit("100Mi"), "configManager": limit("50Mi"),
                                                 "gfd": limit("70Mi")})
    assert limits(release.pod()) == {PLUGIN: "100Mi", "agent": "50Mi"}
    assert limits(release.pod(MPS_PODS)) == {"mps-control-daemon": "1Gi"}
    assert "gfd.resources: has no effect" in release.warnings


def test_the_plugins_resources_alone_keep_the_pods_quality_of_service():
    pod = Release({"devicePlugin": limit("100Mi")}).pod()
    assert limits(pod) == {PLUGIN: "100Mi", "agent": "32Mi"}
    assert {each["resources"]["limits"]["memory"] for each in pod["initContainers"]} == {"100Mi"}


def test_without_the_plugin_the_resources_of_gfd_count():
    release = Release({"devicePlugin": {"enabled": False} | limit("100Mi"), "gfd": {"enabled": True} | limit("70Mi"),
                       "nfd": {"enabled": False}})
    (daemonset,) = release.daemonsets.values()
    assert list(limits(daemonset["template"]["spec"]).values()) == ["70Mi", "32Mi"]
    assert "gfd.resources" not in release.warnings


@pytest.mark.parametrize("section", ["devicePlugin", "configManager"])
def test_a_typo_in_resources_is_named(section):
    assert f'"{section}.resources.limit": unknown key' in Release({section: {"resources": {"limit": {}}}}).warnings


def test_variables_for_nvidias_runtime_reach_only_their_container():
    release = Release(WITH_MPS | {"nvidiaDriverCapabilities": "all", "devicePlugin": {"nvidiaVisibleDevices": 0},
                                  "mps": {"nvidiaVisibleDevices": "0,1"}})
    found = [env(release.pod()), env(release.pod(), "agent"), env(release.pod(MPS_PODS), "mps-control-daemon")]
    assert [each["NVIDIA_VISIBLE_DEVICES"] for each in found] == ["0", "void", "0,1"]
    assert [each.get("NVIDIA_DRIVER_CAPABILITIES") for each in found] == ["all", None, None]


def test_an_own_variable_wins_over_nvidias_reused_default():
    pod = Release({"devicePlugin": {"nvidiaVisibleDevices": "all", "env": {"NVIDIA_VISIBLE_DEVICES": "1"}}}).pod()
    variables = container(pod, PLUGIN)["env"]
    assert [each["value"] for each in variables if each["name"] == "NVIDIA_VISIBLE_DEVICES"] == ["1"]


def test_it_wins_in_the_mps_pod_too():
    values = {"mps": {"nvidiaVisibleDevices": "all"}, "devicePlugin": {"env": {"NVIDIA_VISIBLE_DEVICES": "1"}}}
    assert env(Release(WITH_MPS | values).pod(MPS_PODS), "mps-control-daemon")["NVIDIA_VISIBLE_DEVICES"] == "1"


def test_nvidias_newest_defaults_change_nothing():
    defaults = {"gfd": {"nodeFeatureOwnerRefs": "daemonset,pod"}, "mps": {"disableMPS": False}}
    assert Release(WITH_MPS | defaults).objects == Release(WITH_MPS).objects


def test_disabled_mps_leaves_neither_pods_nor_mounts():
    own = {"config": {"name": "mine", "default": "a"}, "agent": {"labelNode": False}}
    for values, has_mps in (own, True), (own | NO_MPS, False):
        release = Release(values)
        assert [NAME + MPS_PODS in release.daemonsets, "/run/nvidia/mps" in host_folders(release.pod()),
                "MPS_ROOT" in env(release.pod()), "MPS" in release.warnings] == [has_mps] * 4


@pytest.mark.parametrize(("values", "error"), [
    ({"config": {"map": {"default": "version: v1", "b": MPS}}}, "mps.disableMPS: the file b in config.map has"),
    ({"mps": {"disableMPS": "true", "enabled": True}}, "mps.disableMPS, mps.enabled: set only one")])
def test_disabled_mps_is_refused_beside_values_that_use_it(tmp_path, values, error):
    assert error in run_helm(tmp_path, NO_MPS | values).stderr
    assert run_helm(tmp_path, NO_MPS | values | {"devicePlugin": {"enabled": False}}).returncode == 0


@pytest.mark.parametrize("files", [None, {"a": "version: v1", "notes": "- no configuration"}, {"a": "", "b": MPS}])
def test_disabled_mps_is_refused_if_the_users_config_map_uses_it(tmp_path, monkeypatch, files):
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path))
    with api_server(tmp_path) as (answers, connection):
        answers["/api/v1/namespaces/gpus/configmaps/mine"] = files and {
            "apiVersion": "v1", "kind": "ConfigMap", "data": files}
        done = run_helm(tmp_path, NO_MPS | {"config": {"name": "mine", "default": "a"}}, *connection)
    refused = files is not None and "b" in files
    assert (done.returncode != 0, "the file b in ConfigMap mine has sharing.mps" in done.stderr) == (refused, refused)
