"""Our programs in the containers of the GPU Operator, of NVIDIA's chart and of NVIDIA's plain manifests."""

import json
import re

import pytest

from support.api.nvidia_shapes import DOCS
from support.api.server import NFD, FakeApi
from support.sim.container import DEPLOYMENTS, Containers
from support.sim.node import GPU, eventually

NODE = "/api/v1/nodes/n1"
LABEL = "nvidia.com/device-plugin.config"
CONFIG_FILE = {"CONFIG_FILE": "/config/config.yaml"}
FEATURES = "/etc/kubernetes/node-feature-discovery/features.d"
SHARES = {"resources": [{"name": GPU, "replicas": 3}]}
CONFIGS = {
    "whole": {},
    "time-slicing": {"sharing": {"timeSlicing": SHARES}},
    "mps": {"sharing": {"mps": SHARES}},
    "mig": {"flags": {"migStrategy": "single"}},
}


@pytest.fixture
def containers(node):
    made = Containers(node)
    for name, config in CONFIGS.items():
        (made.folder("available-configs") / name).write_text(json.dumps({"version": "v1"} | config))
    node.up("dgx-h100", "--gpus", "2")
    yield made
    made.close()


@pytest.fixture
def api(containers):
    made = FakeApi(containers.folder("api"))
    made.put(NODE)
    yield made
    made.stop()


def start_with_config_map(containers, api, deployment):
    """The init container, the sidecar and the plugin."""
    mounts = containers.config_mounts() | {"/api": api.kubeconfig.parent}
    env = {"KUBECONFIG": "/api/kubeconfig", "NODE_NAME": "n1", "NODE_LABEL": LABEL, "DEFAULT_CONFIG": "whole",
           "CONFIG_FILE_SRCDIR": "/available-configs", "CONFIG_FILE_DST": "/config/config.yaml",
           "FALLBACK_STRATEGIES": deployment.fallback}  # fmt: skip
    init = {"ONESHOT": "true", "SEND_SIGNAL": "false", "SIGNAL": "", "PROCESS_TO_SIGNAL": ""}
    done = containers.run(["config-manager"], mounts, env | init)
    assert done.returncode == 0, done.stdout
    # The name is this test's own, because it sees the processes of other tests.
    plugin = f"plugin-of-{containers.node.dir.name}"
    sidecar = {"ONESHOT": "false", "SEND_SIGNAL": "true", "SIGNAL": "1", "PROCESS_TO_SIGNAL": plugin}
    containers.start(["config-manager"], mounts, env | sidecar)
    containers.node.start_kubelet()
    containers.start(["bash", "-c", f"exec -a {plugin} ndp device-plugin"], containers.plugin_mounts(deployment),
                     deployment.env | CONFIG_FILE)


def status(node):
    return json.loads(node.ndp("status", "-o", "json"))


def step_of(node, reason):
    def find():
        return next((each["nextStep"] for each in status(node)["conditions"] if each["reason"] == reason), None)

    return eventually(find, f"the condition {reason}", pause=0.1)


@pytest.mark.parametrize("config", ["time-slicing", "mps", "mig"])
@pytest.mark.parametrize("name", ["operator-24.9", "operator-26.7", "chart"])
def test_a_config_map(node, containers, api, name, config):
    if config == "mig":
        for gpu in range(2):
            node.partition(gpu, "2g.20gb*3")
    api.put(NODE, labels={LABEL: config})
    start_with_config_map(containers, api, DEPLOYMENTS[name])
    if config == "mps":
        node.wait_for(capacity=6, allocatable=0)
        assert "nvidia.com/mps.capable=true" in step_of(node, "MpsNotReady")
        env = {key: value for key, value in DEPLOYMENTS[name].env.items() if key == "MIG_STRATEGY"}
        containers.start(["mps-control-daemon"], containers.config_mounts() | {"/mps": containers.folder("mps")},
                         env | CONFIG_FILE | {"NODE_NAME": "n1"})
    node.wait_for(capacity=6, allocatable=6)
    answer = node.allocate(1)["response"]
    assert ("MIG-" in json.dumps(answer)) == (config == "mig")
    assert ("CUDA_MPS_PIPE_DIRECTORY" in answer.get("envs", {})) == (config == "mps")
    now = status(node)
    assert now["settings"]["deployed-by"]["value"] == DEPLOYMENTS[name].name
    assert now["settings"]["host-root"]["value"] == "/"
    assert not [each for each in now["conditions"] if each["reason"].startswith("Config")]


def test_variables_that_nvidias_plugin_ignores_cost_no_gpu(node, containers):
    node.start_kubelet()
    env = {"LOG_FORMAT": "console", "V": "", "LISTEN_ADDRESS": "/no/such/socket", "HOST_ROOT": "/usr"}
    containers.start(["nvidia-device-plugin"], containers.plugin_mounts(DEPLOYMENTS["manifest"]), env)
    node.wait_for(capacity=2, allocatable=2)
    step_of(node, "ListenFailed")
    (warning,) = [each for each in status(node)["conditions"] if each["reason"] == "ConfigWarning"]
    assert "LOG_FORMAT" in warning["message"]


def test_the_plain_manifest_with_what_the_docs_add(node, containers):
    section = (DOCS / "reference/install.md").read_text().split("### With NVIDIA's plain manifest")[1].split("###")[0]
    env = {"LISTEN_ADDRESS": "/status.sock"} | dict(re.findall(r"`(\w+)=(\w+)`", section))
    mounts = containers.plugin_mounts(DEPLOYMENTS["manifest"])
    node.start_kubelet()
    containers.start(["nvidia-device-plugin"], mounts | {"/var/lib/kubelet/pod-resources": node.dir / "pod-resources"},
                     env)
    node.wait_for(capacity=2, allocatable=2)
    assert status(node)["settings"]["deployed-by"]["value"] == "manifest"


def share_while_a_pod_has_all_gpus(node, containers, api, deployment):
    start_with_config_map(containers, api, deployment)
    node.wait_for(capacity=2, allocatable=2)
    node.allocate(2, pod="train")
    api.put(NODE, labels={LABEL: "time-slicing"})
    node.wait_for(capacity=8, allocatable=0)
    node.do("release", pod="train", keep_checkpoint=True)


@pytest.mark.parametrize("name", ["operator-24.9", "operator-26.7", "chart-with-root"])
def test_an_ended_pod_frees_its_gpus_if_a_mount_has_the_nodes_root(node, containers, api, name):
    share_while_a_pod_has_all_gpus(node, containers, api, DEPLOYMENTS[name])
    node.wait_for(capacity=6, allocatable=6)


@pytest.mark.parametrize(("name", "lasting"), [("chart", "nvidiaDriverRoot=/"), ("manifest", "plugin's DaemonSet")])
def test_without_such_a_mount_the_gpus_wait_and_ndp_names_the_steps(node, containers, api, name, lasting):
    """tests/cluster takes the first step with a real kubelet."""
    deployment = DEPLOYMENTS[name]
    share_while_a_pod_has_all_gpus(node, containers, api, deployment)
    step = step_of(node, "PodsUnknown")
    assert f"{GPU}: 0" in step and lasting in step
    eventually(lambda: "PodsUnknown" in step_of(node, "HeldByPod"), "the devices point to that step")
    assert not node.ask("allocate", resource=GPU, count=3, pod="next")["ok"]

    doctor = containers.run(["ndp", "doctor"], containers.plugin_mounts(deployment), deployment.env).stdout
    words = " ".join(doctor.split())
    assert lasting in words and "kubeletDir" not in words, doctor


def test_doctor_in_the_operators_pod_lacks_the_variables_of_the_start_script(node, containers, api):
    deployment = DEPLOYMENTS["operator-24.9"]
    start_with_config_map(containers, api, deployment)
    node.wait_for(capacity=2, allocatable=2)
    doctor = containers.run(["ndp", "doctor"], containers.plugin_mounts(deployment), {}).stdout
    words = " ".join(doctor.split())
    assert "ok driver library: /host/usr/lib" in words and "does not answer" not in words, doctor
    assert "chart" not in words, doctor


@pytest.mark.parametrize(("env", "may_publish", "in_file", "in_object"), [
    pytest.param({}, False, True, False, id="manifest"),
    pytest.param({"NODE_NAME": "n1", "NAMESPACE": "gpu"}, False, True, False, id="operator-24.9"),
    pytest.param({"NODE_NAME": "n1", "NAMESPACE": "gpu"}, True, True, True, id="operator-25.10"),
    pytest.param({"NODE_NAME": "n1", "NAMESPACE": "gpu", "POD_NAME": "p"}, True, False, True, id="operator-26.7"),
])  # fmt: skip
def test_labels_reach_node_feature_discovery(containers, api, env, may_publish, in_file, in_object):
    if not may_publish:
        api.refuse["nodefeatures"] = 403
    features = containers.folder("etc/kubernetes/node-feature-discovery/features.d")
    mounts = containers.config_mounts() | {"/api": api.kubeconfig.parent, "/etc": containers.folder("etc")}
    containers.start(["gpu-feature-discovery"], mounts, env | {
        "GFD_SLEEP_INTERVAL": "60s", "GFD_FAIL_ON_INIT_ERROR": "true", "MIG_STRATEGY": "single",
        "CONFIG_FILE": "/available-configs/mps", "KUBECONFIG": "/api/kubeconfig"})
    if in_file:
        eventually(lambda: "nvidia.com/mps.capable=true\n" in (features / "gfd").read_text(), f"labels in {FEATURES}")
    if in_object:
        path = f"{NFD}/gpu/nodefeatures/nvidia-features-for-n1"
        eventually(lambda: api.objects[path]["spec"]["labels"]["nvidia.com/mps.capable"] == "true", "an object")
    assert (features / "gfd").exists() == in_file
