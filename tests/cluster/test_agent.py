"""`ndp-kube agent` with a real API server: node labels, configuration by node label, events."""

import pathlib
import signal
import subprocess
from collections.abc import Iterator

import pytest

from support.cluster.agent import (
    CONFIGS,
    CRD,
    CRDS,
    FEATURE,
    FEATURES,
    REPLICAS,
    choose,
    offers,
    plugin_pod,
    sync_volumes,
    until_event,
    until_node_event,
    without_a_restart,
)
from support.cluster.cluster import NODE, OURS, Cluster
from support.cluster.workloads import broken_gpu
from support.containers.node import KUBELET_ROOT
from support.sim.node import BIN, GPU, LIMIT_S, eventually

CONFIG_MAP = f"/api/v1/namespaces/kube-system/configmaps/{OURS}-configs"
ACCESS_REVIEWS = "/apis/authorization.k8s.io/v1/subjectaccessreviews"


@pytest.fixture(scope="module")
def installed(machine: Cluster) -> Iterator[Cluster]:
    """The chart with two configurations, for all tests of this file."""
    machine.use_kubelet("1.37")
    machine.api("POST", CRDS, CRD)
    eventually(lambda: machine.names(FEATURES) == set(), "there are NodeFeature objects")
    machine.deploy("install", "agent.nodeCondition=true", configs=CONFIGS)
    yield machine
    machine.clean()
    eventually(lambda: not machine.names(FEATURES), "the labels have gone with the chart", 180)
    machine.api("DELETE", f"{CRDS}/{CRD['metadata']['name']}")


@pytest.fixture
def cluster(installed: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    choose(installed, None)
    installed.rolled_out()
    publishes(installed, 1)
    yield installed
    if getattr(request.node, "failed", False):
        print(installed.plugin_logs(), "---- events", installed.warnings(), sep="\n")
        installed.ndp("health", "clear", "all")
    while installed.pods:
        installed.pods.pop().remove()


def labels(cluster: Cluster) -> dict[str, str]:
    return cluster.api("GET", FEATURE)["spec"]["labels"]


def publishes(cluster: Cluster, replicas: int) -> None:
    """The labels follow the devices by up to ten seconds, or later after errors.

    A test that changes the configuration must end with this, or its labels can arrive in the next test.
    """
    eventually(lambda: labels(cluster)["nvidia.com/gpu.replicas"] == str(replicas),
               f"the labels say {replicas} replicas", 180)


def volume(cluster: Cluster, name: str) -> pathlib.Path:
    """A volume of the plugin's pod, as the kubelet has it."""
    (folder,) = (KUBELET_ROOT / "pods" / plugin_pod(cluster)["metadata"]["uid"]).glob(f"volumes/*/{name}")
    return folder


def change_config(cluster: Cluster, name: str, text: str) -> None:
    """Returns when the pod has the file. The kubelet may hear of the pod's change before that of the ConfigMap."""

    def arrived() -> bool:
        if (volume(cluster, "configs") / name).read_text() == text:
            return True
        sync_volumes(cluster)
        return False

    cluster.api("PATCH", CONFIG_MAP, {"data": {name: text}})
    eventually(arrived, f"the pod has the new file {name}", pause=0.1)


def test_labels_arrive_as_an_object(cluster):
    feature = cluster.api("GET", FEATURE)
    assert feature["spec"]["labels"]["nvidia.com/gpu.count"] == "16"
    assert feature["metadata"]["labels"]["nfd.node.kubernetes.io/node-name"] == "node"
    assert {owner["kind"] for owner in feature["metadata"]["ownerReferences"]} == {"DaemonSet", "Pod"}


def test_the_command_of_the_docs_prints_the_same_labels(cluster):
    """docs/reference/labels.md, for clusters in which nothing may label nodes."""
    plugin = next(each for each in plugin_pod(cluster)["status"]["containerStatuses"] if each["name"] != "agent")
    command = "gpu-feature-discovery --oneshot --use-node-feature-api=false --output-file="
    printed = cluster.ctr("task", "exec", "--exec-id=labels", plugin["containerID"].removeprefix("containerd://"),
                          *command.split())
    found = dict(line.split("=", 1) for line in printed.splitlines())
    assert found.pop("nvidia.com/gfd.timestamp")
    assert found == labels(cluster)


def test_a_node_label_chooses_the_configuration(cluster):
    with without_a_restart(cluster):
        choose(cluster, "shared")
        offers(cluster, 64)
        publishes(cluster, 4)

        for replicas in [2, 4]:
            change_config(cluster, "shared", REPLICAS % replicas)
            offers(cluster, 16 * replicas)

        choose(cluster, None)
        offers(cluster, 16)
        publishes(cluster, 1)


def test_a_missing_configuration_is_an_event(cluster):
    choose(cluster, "shared")
    offers(cluster, 64)
    with without_a_restart(cluster):
        choose(cluster, "shard")
        until_node_event(cluster, "ConfigInvalid", "shard")
        assert cluster.offered_gpus() == 64
        publishes(cluster, 4)


def test_a_fault_is_an_event_of_the_node_and_of_the_pod(cluster):
    def condition() -> str:
        return [each["status"] for each in cluster.api("GET", NODE)["status"]["conditions"]
                if each["type"] == "GPUHealthy"][0]  # fmt: skip

    eventually(lambda: condition() == "True", "all GPUs are healthy")
    pod = cluster.pod("holds", {GPU: 1}).running()
    (gpu,) = cluster.held(pod)
    with broken_gpu(cluster, gpu["uuid"]):
        words = ["Xid48", f"GPU {gpu['index']}:"]
        until_node_event(cluster, *words)
        until_event(cluster, "Pod", {pod.object()["metadata"]["uid"]}, *words)
        eventually(lambda: condition() == "False", "a GPU is not healthy")
    eventually(lambda: condition() == "True", "all GPUs are healthy again")


def test_kubectl_ndp_explains_a_broken_gpu_and_a_pending_pod(cluster):
    def until_printed(words: str, *args: str) -> None:
        def printed() -> bool:
            done = subprocess.run([BIN / "kubectl-ndp", f"--kubeconfig={cluster.kubeconfig}", *args],
                                  capture_output=True, text=True, timeout=LIMIT_S, check=False)
            print(done.stdout, done.stderr)
            return words in done.stdout

        eventually(printed, f"kubectl ndp {args} says {words}", pause=0.1)

    pod = cluster.pod("runs", {GPU: 1}).running()
    (gpu,) = cluster.held(pod)
    with broken_gpu(cluster, gpu["uuid"]):
        until_printed("XID 48")
        until_printed("XID 48", "why", pod.full_name)
    pending = cluster.pod("too-large", {GPU: 99})
    until_printed("no node has 99", "why", pending.full_name)


def test_the_agent_outlasts_a_bad_token_and_a_restart_of_the_api_server(cluster):
    assert cluster.kubelet is not None
    with without_a_restart(cluster):
        # It would replace the token at once.
        cluster.kubelet.send_signal(signal.SIGSTOP)
        try:
            (volume(cluster, "api-access") / "token").write_text("expired")
            cluster.restart_api_server()
            cluster.until_logged(OURS, "agent", "401 Unauthorized")
        finally:
            cluster.kubelet.send_signal(signal.SIGCONT)
        sync_volumes(cluster)
        choose(cluster, "shared")
        eventually(lambda: cluster.offered_gpus() == 64, "the node has the new configuration", 180)
        publishes(cluster, 4)


def test_without_a_right_everything_else_works(cluster):
    def may_publish() -> bool:
        review = {"user": f"system:serviceaccount:kube-system:{OURS}-service-account", "resourceAttributes": {
            "namespace": "kube-system", "verb": "update", "group": "nfd.k8s-sigs.io", "resource": "nodefeatures"}}
        return cluster.api("POST", ACCESS_REVIEWS, {"spec": review})["status"]["allowed"]

    assert may_publish()
    bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system/rolebindings"
    binding = cluster.api("GET", f"{bindings}/{OURS}-agent")
    cluster.api("DELETE", f"{bindings}/{OURS}-agent")
    eventually(lambda: not may_publish(), "the API server's cache has lost the binding")
    with without_a_restart(cluster):
        choose(cluster, "shared")
        offers(cluster, 64)
        cluster.until_logged(OURS, "agent", "403 Forbidden")
        assert labels(cluster)["nvidia.com/gpu.replicas"] == "1"
        del binding["metadata"]["resourceVersion"]
        cluster.api("POST", bindings, binding)
        publishes(cluster, 4)


def test_deleted_labels_come_back(cluster):
    published = labels(cluster)
    # As Node Feature Discovery does.
    cluster.label_node(published)
    cluster.api("DELETE", FEATURE)
    cluster.label_node(dict.fromkeys(published))
    eventually(lambda: labels(cluster) == published, "the labels are published again")
