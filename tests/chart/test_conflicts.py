"""Values that defeat each other. tests/release/test_advice.py applies the manual's settings to common values."""

import pytest
import yaml

from support.api.nvidia_shapes import recipe
from support.shipped.chart import ONE_STRATEGY, Release, env, run_helm

CLASS = {"runtimeClassName": "nvidia"}
RESTRICTED = {"securityContext": {"capabilities": {"drop": ["ALL"]}}}
PRIVILEGED = {"securityContext": {"privileged": True}}
VOID = {"devicePlugin": {"env": {"NVIDIA_VISIBLE_DEVICES": "void"}}}
PAUSED = "nvidia.com/gpu.deploy.device-plugin"


@pytest.mark.parametrize("auto", [{"deviceListStrategy": "auto"}, {"config": {"map": {"a": ONE_STRATEGY % "auto"}}},
                                  {"devicePlugin": {"env": {"DEVICE_LIST_STRATEGY": "auto"}}}])
def test_auto_gets_a_warning_and_no_privileges(auto):
    release = Release(CLASS | auto)
    assert "Remove runtimeClassName. The plugin then is privileged and mounts the host's root" in release.warnings
    assert "privileged" not in str(release.pod()) and "driver-root" not in str(release.pod())


@pytest.mark.parametrize(("values", "says"), [
    (CLASS | VOID, "or set deviceListStrategy=auto and remove runtimeClassName."),
    (CLASS | PRIVILEGED | VOID | {"deviceListStrategy": "auto"}, "or remove runtimeClassName."),
    (RESTRICTED | VOID | {"deviceListStrategy": "driver-mounts"}, "or remove securityContext."),
    ({"deviceListStrategy": "envvar", "devicePlugin": {"nvidiaVisibleDevices": "void"}},
     "or set deviceListStrategy=auto."),
    ({"devicePlugin": {"env": {"NVIDIA_VISIBLE_DEVICES": "void", "DEVICE_LIST_STRATEGY": "envvar"}}},
     "and remove devicePlugin.env.DEVICE_LIST_STRATEGY."),
])
def test_void_is_refused_without_another_way_to_the_driver(tmp_path, values, says):
    assert f"{says} The plugin then is privileged" in run_helm(tmp_path, values).stderr


@pytest.mark.parametrize("values", [
    {}, CLASS | {"deviceListStrategy": "driver-mounts"}, CLASS | PRIVILEGED | {"nvidiaDriverRoot": "/opt/driver"},
    RESTRICTED | {"podAnnotations": {"cdi.k8s.io/gpus": "nvidia.com/gpu=all"}}])
def test_void_is_accepted_with_another_way(values):
    release = Release(values | VOID)
    assert env(release.pod())["NVIDIA_VISIBLE_DEVICES"] == "void" and "hides no GPU" not in release.warnings


@pytest.mark.parametrize(("values", "warns"), [
    ({"devicePlugin": {"nvidiaVisibleDevices": 0}}, True),
    ({"devicePlugin": {"env": {"NVIDIA_VISIBLE_DEVICES": "GPU-1"}}}, True),
    (CLASS | {"devicePlugin": {"nvidiaVisibleDevices": "0", "allowReset": True}}, True),
    (CLASS | {"mps": {"nvidiaVisibleDevices": "0", "enabled": True}}, True),
    (CLASS | {"devicePlugin": {"nvidiaVisibleDevices": "0"}}, False),
    ({"devicePlugin": {"nvidiaVisibleDevices": "runtime.nvidia.com/gpu=all"}}, False),
])
def test_visible_devices_hide_nothing_from_a_privileged_container(values, warns):
    assert ("devices.include" in Release(values).warnings) == warns


def affinity(**rule):
    terms = {"nodeSelectorTerms": [{"matchExpressions": [{"key": PAUSED, **rule}]}]}
    return {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}


@pytest.mark.parametrize(("values", "warns"), [
    ({}, True),
    ({"nodeSelector": {"nvidia.com/gpu.deploy.driver": "true"}}, True),
    ({"mps": {"nodeSelector": {PAUSED: "true"}}}, True),
    (affinity(operator="Exists"), True),
    (affinity(operator="In", values=["true"]), False),
    ({"nodeSelector": {PAUSED: "true"}}, False),
])
def test_a_pod_that_the_gpu_operator_cannot_stop_gets_a_warning(values, warns):
    assert ("driver upgrades" in Release(values, "--api-versions=nvidia.com/v1/ClusterPolicy").warnings) == warns


def test_the_labels_of_a_cluster_policy_are_not_advised_for_a_gpucluster():
    def warnings(values):
        return Release(values | {"strictValues": True}, "--api-versions=nvidia.com/v1/ClusterPolicy",
                       "--kube-version=1.37.0").warnings

    trial = yaml.safe_load(recipe("migrate.md", "dra-driver: ndp"))
    assert "driver upgrades" not in warnings(trial) and "nodeSelector" not in warnings(trial)
    # The Operator does not stop a pod that selects the value false.
    said = warnings(trial | {"nodeSelector": {"nvidia.com/gpu.deploy.dra-driver": "false"}})
    assert "through a ClusterPolicy, add" in said
    assert "With a GPUCluster, the Operator deletes these labels, so follow docs/migrate.md#try-ndp-on-nodes" in said


@pytest.mark.parametrize(("waits", "condition", "warns"), [
    (True, "GpuOk", True), (True, "", False), (False, "GpuOk", False)])
def test_the_wait_for_the_operator_also_holds_back_the_repair_condition(waits, condition, warns):
    release = Release({"devicePlugin": {"waitForOperator": waits}, "agent": {"repairCondition": condition}})
    assert ("the node is not repaired" in release.warnings) == warns


@pytest.mark.parametrize(("values", "says"), [
    (CLASS | {"deviceListStrategy": "auto", "nvidiaDriverRoot": "/opt/driver"},
     "NVIDIA_DRIVER_ROOT=/opt/driver. Remove nvidiaDriverRoot and runtimeClassName. The plugin then is privileged and"),
    (RESTRICTED | {"migStrategy": "mixed"}, "on each node. To change less, keep securityContext, add the capability"),
    (CLASS | {"devicePlugin": {"nvidiaVisibleDevices": "none"}}, "no GPU to advertise"),
    (CLASS | {"mps": {"enabled": True, "nvidiaVisibleDevices": "void"}}, "the MPS pods get no driver"),
    ({"nodeSelector": {PAUSED: "false"}, "devicePlugin": {"waitForOperator": True}}, "Postpone both"),
])
def test_a_warning_fits_the_other_values(values, says):
    assert says in Release(values).warnings


@pytest.mark.parametrize(("values", "says"), [
    ({"config": {"name": "mine"}}, "a configuration file that names no device list strategy gets auto, which"),
    ({"config": {"name": "mine"}, "deviceListStrategy": "cdi-cri"}, "the device list strategy does not change."),
])
def test_the_advice_says_which_strategy_the_files_of_an_own_config_map_get(values, says):
    assert says in Release(RESTRICTED | {"migStrategy": "mixed"} | values).warnings
