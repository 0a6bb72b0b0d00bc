"""With config.name, the chart sets no strategy, because an environment variable would override the files."""

import pytest

from support.sim.node import GPU, eventually
from support.sim.node_kinds import KINDS
from support.sim.pods import Instance, edits_of
from support.sim.service import start_service

FILE = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}
OF_CHART = {"WAIT_FOR_DRIVER": "true"}
K3S = KINDS["k3s with the toolkit"]


def serve(node, with_service, config=FILE):
    """Returns the pod, and the instance that serves the kubelet."""
    K3S.up(node)
    pod = Instance(node, "device-plugin", config=config, env=OF_CHART).serve(8)
    if not with_service:
        return pod, pod.plugin
    service = start_service(node)
    eventually(lambda: "from-pod" in pod.plugin.get("/status.json")[1]
               and service.status()["resources"][0]["registration"]["registered"] and pod.offered() == 8,
               "the service serves with the pod's settings")
    return pod, service


@pytest.mark.parametrize("with_service", [False, True], ids=["pod", "service"])
def test_a_pod_without_a_runtime_class_gets_the_driver(node, with_service):
    pod, serving = serve(node, with_service)
    eventually(lambda: serving.status()["deviceList"]["strategy"] == K3S.strategy, "auto has chosen CDI")
    assert "libcuda" in str(edits_of(node, pod.admit("train", ""))["mounts"])


@pytest.mark.parametrize("with_service", [False, True], ids=["pod", "service"])
def test_a_file_keeps_the_strategy_that_it_names(node, with_service):
    _, serving = serve(node, with_service, FILE | {"flags": {"plugin": {"deviceListStrategy": "driver-mounts"}}})
    assert serving.status()["deviceList"]["strategy"] == "driver-mounts" != K3S.strategy


@pytest.mark.parametrize(("saved", "refused", "strategy"), [
    ({}, {"deviceListStrategy": "driver-mounts"}, K3S.strategy),
    ({"deviceListStrategy": "driver-mounts"}, {}, "driver-mounts")])
def test_a_refused_file_does_not_change_the_strategy_of_the_services_saved_file(node, saved, refused, strategy):
    _, service = serve(node, True, FILE | {"flags": {"plugin": saved}})
    unknown_gpu = {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2, "devices": [99]}]}}
    node.write_config({"flags": {"plugin": refused | {"enableResourceNaming": True}}, "sharing": unknown_gpu})
    eventually(lambda: service.conditions(reason="ConfigInvalid"), "the service refuses the file")
    service.stop()
    service = start_service(node)
    eventually(lambda: service.conditions(reason="ConfigInvalid")
               and service.status()["deviceList"]["strategy"] == strategy, "it uses the saved file's strategy")


def test_the_service_keeps_the_pods_choice_of_nvidias_runtime(node):
    KINDS["kubeadm with the toolkit"].up(node)
    Instance(node, "device-plugin", config=FILE, env=OF_CHART).serve(8)
    service = start_service(node)
    eventually(lambda: service.status()["settings"]["config-file"]["value"].endswith("from-pod")
               and service.status()["deviceList"]["strategy"] == "envvar", "it follows the pod")


def diff(node, values):
    (node.dir / "values.yaml").write_text(values)
    return node.ndp("config", "diff", "--kind=values", str(node.dir / "values.yaml"))


@pytest.mark.parametrize("with_service", [False, True], ids=["pod", "service"])
def test_a_diff_of_the_same_values_keeps_the_strategy(node, with_service):
    serve(node, with_service)
    assert "device-list-strategy" not in diff(node, "config: {name: mine}")


def test_a_diff_shows_that_nvidias_runtime_class_restores_envvar(node):
    KINDS["kubeadm with the toolkit"].up(node)
    Instance(node, "device-plugin", config=FILE, env=OF_CHART).serve(8)
    assert "device-list-strategy" in diff(node, "config: {name: mine}\nruntimeClassName: nvidia")
