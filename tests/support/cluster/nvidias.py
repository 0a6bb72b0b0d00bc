"""Stand-ins for NVIDIA's Helm chart and GPU Operator on the test cluster."""

import json
import os
import pathlib

import yaml

from support.api.nvidia_shapes import (
    DEPLOY,
    NVIDIAS,
    NVIDIAS_IMAGE,
    OPERATORS_MPS,
    START_SCRIPT,
    add_config_manager,
    daemonset,
    operator_daemonsets,
    plain_manifest,
    recipe,
)
from support.cluster.admin import PCI
from support.cluster.agent import CRDS
from support.cluster.cluster import DAEMONSETS, NVIDIA_DEPLOYMENTS, OURS
from support.containers.node import PROGRAMS
from support.sim.node import eventually

SYSTEM = "/api/v1/namespaces/kube-system"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
POLICIES = "/apis/nvidia.com/v1/clusterpolicies"
POLICY_CRD = {"metadata": {"name": "clusterpolicies.nvidia.com"}, "spec": {
    "group": "nvidia.com", "scope": "Cluster", "names": {"kind": "ClusterPolicy", "plural": "clusterpolicies"},
    "versions": [{"name": "v1", "served": True, "storage": True, "schema": {
        "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]}}  # fmt: skip
SHARING = "version: v1\nsharing:\n  %s:\n    resources:\n    - {name: nvidia.com/gpu, replicas: 2}\n"
CONFIGS = {"whole": "version: v1\n", "slices": SHARING % "timeSlicing", "mps": SHARING % "mps"}
CHART_CONFIGS = {name: CONFIGS[name] for name in ["whole", "slices"]}
TOOLKIT_READY = pathlib.Path("/run/nvidia/validations/toolkit-ready")


def node_reader(account):
    """What config-manager needs, by the paths of their lists."""
    name = {"name": f"{account}-nodes"}
    return {
        f"{SYSTEM}/serviceaccounts": {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": account}},
        f"{RBAC}/clusterroles": {
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": name,
            "rules": [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "list", "watch"]}]},
        f"{RBAC}/clusterrolebindings": {
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": name,
            "roleRef": {"kind": "ClusterRole", **name},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": "kube-system"}]},
    }  # fmt: skip


class Operator:
    """Does what the GPU Operator would, with the values of docs/reference/install.md and a ConfigMap."""

    def __init__(self, admin, node_labels):
        cluster = self.cluster = admin.cluster
        admin.create(CRDS, POLICY_CRD)
        admin.create("/apis/node.k8s.io/v1/runtimeclasses", {"metadata": {"name": "nvidia"}, "handler": "nvidia"})
        for path, body in node_reader("nvidia-device-plugin").items():
            admin.create(path, body)
        for name, data in [("mine", CONFIGS), ("nvidia-device-plugin-entrypoint", {"entrypoint.sh": START_SCRIPT})]:
            admin.create(f"{SYSTEM}/configmaps", {"metadata": {"name": name}, "data": data})
        driver, toolkit = cluster.dir / "root", admin.folder / "toolkit"
        toolkit.symlink_to(PROGRAMS)
        ready = pathlib.Path("/run/nvidia/validations/driver-ready")
        ready.parent.mkdir(parents=True, exist_ok=True)
        TOOLKIT_READY.touch()
        ready.write_text(f"NVIDIA_DRIVER_ROOT={driver}\nNVIDIA_DEV_ROOT={driver}\nDRIVER_ROOT_CTR_PATH=/driver-root\n")

        printed = recipe("reference/install.md", "repository: REGISTRY")
        spec = yaml.safe_load(printed.replace("REGISTRY", "localhost"))
        spec["devicePlugin"] |= {"config": {"name": "mine", "default": "whole"},
                                 "mps": {"root": str(cluster.dir / "operators-mps")}}
        spec |= {"hostPaths": {"driverInstallDir": str(driver)}, "toolkit": {"installDir": str(admin.folder)}}
        policy = eventually(lambda: cluster.api("POST", POLICIES, {
            "apiVersion": "nvidia.com/v1", "kind": "ClusterPolicy", "metadata": {"name": "cluster-policy"},
            "spec": spec}), "the cluster knows the kind ClusterPolicy")
        cluster.label_node({f"{DEPLOY}.device-plugin": "true", f"{DEPLOY}.driver": "true"} | node_labels)
        for each in operator_daemonsets(policy):
            cluster.api("POST", DAEMONSETS, each)

    def follow_policy(self):
        spec = self.cluster.api("GET", f"{POLICIES}/cluster-policy")["spec"]
        assert spec["devicePlugin"]["enabled"] is False and spec["gfd"]["enabled"] is False
        for name in [NVIDIAS, OPERATORS_MPS]:
            self.cluster.api("DELETE", f"{DAEMONSETS}/{name}")


def chart_like_nvidias(folder, files=CHART_CONFIGS, default="whole"):
    """With the names that NVIDIA's has in a release `nvdp`, and a ConfigMap that belongs to the release.

    `files` and `default` stand for its values config.map and config.default.
    """
    if NVIDIA_DEPLOYMENTS:
        return f"{NVIDIA_DEPLOYMENTS}/helm/{OURS}"
    name = f"nvdp-{OURS}"
    selector = {"app.kubernetes.io/name": OURS, "app.kubernetes.io/instance": "nvdp"}
    image = "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
    pod = plain_manifest(image, command=["nvidia-device-plugin"], env=[])["spec"]["template"]["spec"]
    add_config_manager(pod, {"name": f"{name}-configs", "default": default}, "nvidia-device-plugin")
    if not default:
        for manager in pod["initContainers"][-1], pod["containers"][-1]:
            (fallbacks,) = [each for each in manager["env"] if each["name"] == "FALLBACK_STRATEGIES"]
            fallbacks["value"] = "named,single"
    terms = [{"matchExpressions": [{"key": key, "operator": "In", "values": ["true"]}]}
             for key in [PCI, "nvidia.com/gpu.present"]]
    pod |= {"serviceAccountName": f"{name}-service-account", "affinity": {
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}}
    objects = [{"apiVersion": "apps/v1", "kind": "DaemonSet"} | daemonset(name, selector, pod),
               {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"{name}-configs"},
                "data": files},
               *node_reader(f"{name}-service-account").values()]
    (folder / "templates").mkdir(parents=True)
    (folder / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": OURS, "version": "0.20.0"}))
    (folder / "templates/all.yaml").write_text("\n---\n".join(json.dumps(each) for each in objects))
    return folder


def image_of_other_plugin(cluster, *more_nodes):
    """ndp's, unless NVIDIA_IMAGE names an archive with NVIDIA's image."""
    if not (archive := os.environ.get("NVIDIA_IMAGE")):
        return cluster.image
    for node in cluster, *more_nodes:
        node.load_image(archive)
    return NVIDIAS_IMAGE
