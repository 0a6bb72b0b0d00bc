"""Pods survive faults, and restarts of the plugin and the kubelet."""

from support.containers.container import Added
from support.containers.expected import check_driver
from support.containers.node import main_container
from support.sim.node import GPU, QUICK_RECOVERY, eventually

CDI = "--device-list-strategy=cdi-cri"


def check_has(node, plain, pod, gpu) -> None:
    assert node.held(pod) == [gpu]
    check_driver(node.driver, Added(pod.view(), plain), node.driver.gpu_nodes(gpu), [gpu])


def test_a_restart_of_the_plugin(node, plain):
    """The container keeps running. If it restarts, it gets the same GPU, even while no plugin runs."""
    plugin = node.plugin(CDI)
    pod = node.pod("lives", {GPU: 1}).running()
    (gpu,) = node.held(pod)
    container = pod.container_status()["containerID"]
    assert plugin.stop() == 0
    assert pod.container_status()["containerID"] == container
    node.kill(pod)
    pod.restarted(1)
    check_has(node, plain, pod, gpu)

    node.plugin(CDI)
    node.kill(pod)
    pod.restarted(2)
    check_has(node, plain, pod, gpu)
    other = node.pod("other", {GPU: 7}).running()
    assert gpu not in node.held(other)


def test_a_crash_of_the_plugin(node):
    node.plugin(CDI).kill()
    node.plugin(CDI)
    node.pod("after", {GPU: 2}).running()


def test_a_restart_of_the_kubelet(node, plain):
    """A finished init container makes the kubelet check the pod's devices again, so it needs the list by then."""
    node.plugin(CDI)
    init = main_container({GPU: 1}, "init") | {"command": ["/bin/true"]}
    pods = [node.pod("plain-pod", {GPU: 1}),
            node.pod("with-init", initContainers=[init], containers=[main_container({GPU: 1})])]
    held = [node.held(pod.running()) for pod in pods]
    containers = [pod.container_status()["containerID"] for pod in pods]
    node.stop_kubelet()
    node.start_kubelet_with_pods()
    for pod in pods:
        pod.running()
    new = node.pod("new", {GPU: 6}).running()
    for pod, gpus, container in zip(pods, held, containers, strict=True):
        assert pod.container_status()["containerID"] == container
        assert node.held(pod) == gpus
        assert gpus[0] not in node.held(new)


def test_a_fault_shows_in_the_pod(node):
    node.plugin(CDI, config=QUICK_RECOVERY)
    pod = node.pod("ill", {GPU: 1}).running()
    (gpu,) = node.held(pod)
    assert pod.resource_health(GPU) == {gpu["uuid"]: "Healthy"}
    container = pod.container_status()["containerID"]
    try:
        node.sim("fault", "--gpu", gpu["uuid"], "--xid", "79")
        eventually(lambda: pod.resource_health(GPU) == {gpu["uuid"]: "Unhealthy"}, "the pod's GPU is Unhealthy")
        eventually(lambda: gpu["uuid"] not in node.advertised()[GPU], "it is not offered")
        assert pod.container_status()["containerID"] == container
    finally:
        node.sim("clear")
    eventually(lambda: pod.resource_health(GPU) == {gpu["uuid"]: "Healthy"}, "it is Healthy again")
    assert pod.container_status()["containerID"] == container


def test_a_rename_of_the_resource(node, plain):
    """A pod with the old resource name keeps running and can restart. Its GPU is not offered under the new name."""
    node.plugin(CDI, "--enable-resource-naming", config={})
    pod = node.pod("old-name", {GPU: 1}).running()
    (gpu,) = node.held(pod)
    container = pod.container_status()["containerID"]
    node.write_config({"resources": {"gpus": [{"pattern": "*H100*", "name": "hopper"}]}})
    eventually(lambda: len(node.advertised().get("nvidia.com/hopper", [])) == 7, "seven GPUs have the new name")
    eventually(lambda: node.advertised()[GPU] == [], "no GPU has the old name")
    assert gpu["uuid"] not in node.advertised()["nvidia.com/hopper"]
    new = node.pod("new-name", {"nvidia.com/hopper": 2}).running()
    assert gpu not in node.held(new, "nvidia.com/hopper")
    assert pod.container_status()["containerID"] == container
    node.kill(pod)
    pod.restarted(1)
    check_has(node, plain, pod, gpu)
