"""Values whose effect only a real kubelet and container runtime can show."""

import json
import pathlib
import re

from support.cluster.admin import Admin
from support.cluster.cluster import CHART, OURS, ClusterPod
from support.cluster.kubectl import until_printed
from support.cluster.workloads import broken_gpu
from support.manual import EXAMPLES
from support.shipped.chart import Release
from support.sim.node import GPU, eventually

RUNTIME_CLASSES = "/apis/node.k8s.io/v1/runtimeclasses"
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"


def test_nvidias_runtime_class_with_mps_in_the_users_config_map(cluster):
    """The plugin needs no privileges, no pod needs the node's /, and the agent's label brings the MPS pod."""
    config = json.dumps({"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}})
    cluster.api("POST", CONFIG_MAPS, {"metadata": {"name": "mine"}, "data": {"default": config}})
    cluster.api("POST", RUNTIME_CLASSES, {"metadata": {"name": "nvidia"}, "handler": "nvidia"})
    values = "runtimeClassName=nvidia,nvidiaDriverRoot=null,config.name=mine,networkPolicy.enabled=true"
    with cluster.toolkit():
        cluster.deploy("install", values, f"mps.root={cluster.dir}/own-mps")
        cluster.rolled_out(gpus=32)
        plugin, mps = (json.dumps(cluster.plugin_pods(name)[0]["spec"]) for name in (OURS, f"{OURS}-mps"))
        assert "privileged" not in plugin and '"driver-root"' not in plugin + mps
        pod = cluster.pod("share", {GPU: 1}, runtimeClassName="nvidia").running()
        assert len(pod.gpu_nodes()) == 1 and "CUDA_MPS_PIPE_DIRECTORY" in pod.view().env
        cluster.clean()
    cluster.api("DELETE", f"{RUNTIME_CLASSES}/nvidia")
    cluster.api("DELETE", f"{CONFIG_MAPS}/mine")


def test_the_value_that_a_dry_run_advises_makes_the_plugin_privileged(cluster, tmp_path):
    def dry_run():
        cluster.rolled_out()
        return " ".join(admin.run("kubectl ndp node node reset 0 --dry-run || true").split())

    admin, values = Admin(cluster, tmp_path, None), "runtimeClassName=nvidia"
    cluster.api("POST", RUNTIME_CLASSES, {"metadata": {"name": "nvidia"}, "handler": "nvidia"})
    with cluster.toolkit():
        cluster.deploy("install", values, "nvidiaDriverRoot=null")
        # The privileged pod mounts the node's root, for which `deploy` names the simulated machine.
        cluster.deploy("upgrade", values, re.search(r"lack of privileges.* set (\S+=true)", dry_run())[1])
        said = dry_run()
        assert "A reset of GPU 0 would" in said and "lack of privileges" not in said
        cluster.clean()
    cluster.api("DELETE", f"{RUNTIME_CLASSES}/nvidia")


def test_a_moved_kubelet_directory(cluster):
    root = pathlib.Path("/var/lib/k0s/kubelet")
    cluster.use_kubelet("1.37", root)
    cluster.deploy("install", f"kubeletDir={root}")
    cluster.rolled_out()
    pod = cluster.pod("holder", {GPU: 1}).running()
    assert len(pod.gpu_nodes()) == 1
    # Only the kubelet's pod-resources socket tells the plugin the names of pods.
    until_printed(cluster, f"default/{pod.name}", "node", cluster.name, "status")


def test_the_least_privilege_example_serves_pods_and_withholds_a_faulty_gpu(cluster):
    with cluster.toolkit():
        cluster.helm("install", OURS, str(CHART), f"--values={EXAMPLES}/least-privilege/values.yaml")
        cluster.rolled_out()
        spec = cluster.plugin_pods(OURS)[0]["spec"]
        assert "initContainers" not in spec and "privileged" not in json.dumps(spec)
        assert all(each["securityContext"]["capabilities"] == {"drop": ["ALL"]} for each in spec["containers"])
        assert {each["name"] for each in spec["volumes"] if "hostPath" in each} == {"device-plugins", "pod-resources"}
        assert len(cluster.pod("one", {GPU: 1}).running().gpu_nodes()) == 1
        with broken_gpu(cluster, "15"):
            eventually(lambda: cluster.offered_gpus() == 15, "the faulty GPU is not allocatable")
        cluster.rolled_out()
        cluster.clean()


def test_the_hosts_dev_stays_writable_below_a_recursive_read_only_mount(cluster):
    """Docker makes every read-only mount recursive. containerd does so on request, and only without propagation."""
    spec = Release({"driverRootPropagation": "None"}).pod()
    (container,) = spec["initContainers"]
    mounts = [each | ({"recursiveReadOnly": "Enabled"} if each.get("readOnly") else {})
              for each in container["volumeMounts"]]
    pod = ClusterPod(cluster, "device-nodes", {
        "containers": [container | {"name": "main", "command": ["sleep", "999"], "volumeMounts": mounts}],
        "volumes": [each for each in spec["volumes"] if each["name"] in {mount["name"] for mount in mounts}],
        "terminationGracePeriodSeconds": 0})
    modes = dict(re.findall(r"^\S+ (\S+) \S+ (r[ow])", cluster.run_in(pod.running(), "cat", "/proc/mounts"), re.M))
    assert [modes[f"/driver-root{path}"] for path in ["", "/run", "/dev"]] == ["ro", "ro", "rw"]
