"""DaemonSets with the shape of those that the GPU Operator and NVIDIA's plain manifest make, and the docs' recipes."""

import re
from typing import Any

from support import ROOT

DOCS = ROOT / "docs"
NVIDIAS = "nvidia-device-plugin-daemonset"
DRA_CHART = "dra-driver-nvidia-gpu"
DRA_DRIVER = f"{DRA_CHART}-kubelet-plugin"
OPERATORS_MPS = "nvidia-device-plugin-mps-control-daemon"
DEPLOY = "nvidia.com/gpu.deploy"
SOCKETS = "/var/lib/kubelet/device-plugins"
NVIDIAS_IMAGE = "nvcr.io/nvidia/k8s-device-plugin:v0.20.0"
# What the Operator's validator has found out about the driver is in this file.
START_SCRIPT = "#!/bin/sh\nset -a\n. /run/nvidia/validations/driver-ready\nexec nvidia-device-plugin\n"

Object = dict[str, Any]


def recipe(page: str, text: str) -> str:
    """The only code block of a page that has this text."""
    blocks = re.findall(r"^```\w*\n(.*?)^```$", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    (block,) = [each for each in blocks if text in each]
    return str(block)


def printed_commands(output: str) -> list[str]:
    """Those of `kubectl ndp migrate`, each on one line."""
    return re.findall(r"^# {6}(.*)", re.sub(r"&&\n# +", "&& ", output), re.MULTILINE)


def variables(**values: str) -> list[Object]:
    return [{"name": name, "value": value} for name, value in values.items()]


def daemonset(name: str, labels: dict[str, str], pod: Object) -> Object:
    return {"metadata": {"name": name},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}}


def mount(pod: Object, containers: list[Object], path: str, source: Object, **options: Any) -> None:
    name = f"volume-{len(pod.setdefault('volumes', []))}"
    pod["volumes"].append({"name": name, **source})
    for container in containers:
        container.setdefault("volumeMounts", []).append({"name": name, "mountPath": path, **options})


def host(path: str) -> Object:
    return {"hostPath": {"path": path, "type": "DirectoryOrCreate"}}


def plain_manifest(image: str = NVIDIAS_IMAGE, **container: Any) -> Object:
    """It relies on the image's environment and NVIDIA's runtime."""
    plugin = {"name": "nvidia-device-plugin-ctr", "image": image,
              "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}, **container}
    pod = {"priorityClassName": "system-node-critical", "containers": [plugin]}
    mount(pod, [plugin], SOCKETS, host(SOCKETS))
    return daemonset(NVIDIAS, {"name": "nvidia-device-plugin-ds"}, pod)


def add_config_manager(pod: Object, config: dict[str, str], process: str) -> None:
    """`config`: the Operator's value devicePlugin.config."""
    main = pod["containers"][0]

    def manager(name: str, **env: str) -> Object:
        return {"name": name, "image": main["image"], "command": ["config-manager"], "env": [
            {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
            *variables(KUBECONFIG="", NODE_LABEL="nvidia.com/device-plugin.config", FALLBACK_STRATEGIES="empty",
                       CONFIG_FILE_SRCDIR="/available-configs", CONFIG_FILE_DST="/config/config.yaml",
                       DEFAULT_CONFIG=config.get("default", ""), **env)]}

    first = manager("config-manager-init", ONESHOT="true", SEND_SIGNAL="false", SIGNAL="", PROCESS_TO_SIGNAL="")
    beside = manager("config-manager", ONESHOT="false", SEND_SIGNAL="true", SIGNAL="1", PROCESS_TO_SIGNAL=process)
    beside["securityContext"] = {"privileged": True}
    pod.setdefault("initContainers", []).append(first)
    pod["containers"].append(beside)
    pod["shareProcessNamespace"] = not pod.get("hostPID")
    main["env"] += variables(CONFIG_FILE="/config/config.yaml")
    mount(pod, [main, first, beside], "/available-configs", {"configMap": {"name": config["name"]}})
    mount(pod, [main, first, beside], "/config", {"emptyDir": {}})
    # Most clusters add this by themselves. The test cluster does not.
    mount(pod, [first, beside], "/var/run/secrets/kubernetes.io/serviceaccount", {"projected": {"sources": [
        {"serviceAccountToken": {"path": "token"}}, {"configMap": {"name": "kube-root-ca.crt"}}]}})


def operator_daemonsets(policy: Object) -> list[Object]:
    """The plugin and the MPS daemon for a ClusterPolicy, with the defaults of version 26.7."""
    spec = policy["spec"]
    values = spec.get("devicePlugin", {})
    image = "{repository}/{image}:{version}".format(**values) if "image" in values else NVIDIAS_IMAGE
    driver = spec.get("hostPaths", {}).get("driverInstallDir", "/run/nvidia/driver")
    toolkit = spec.get("toolkit", {}).get("installDir", "/usr/local/nvidia")
    mps_root = values.get("mps", {}).get("root", "/run/nvidia/mps")
    strategy = spec.get("mig", {}).get("strategy", "single")
    privileged = {"image": image, "securityContext": {"privileged": True}}

    def pod_of(container: Object, nodes: dict[str, str]) -> Object:
        pod = {"nodeSelector": {f"{DEPLOY}.device-plugin": "true"} | nodes, "containers": [container],
               "tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists", "effect": "NoSchedule"}],
               "priorityClassName": "system-node-critical", "runtimeClassName": "nvidia",
               "serviceAccountName": "nvidia-device-plugin"}
        mount(pod, [container], "/mps", host(mps_root))
        mount(pod, [container], "/dev/shm", host(f"{mps_root}/shm"))
        return pod

    plugin: Object = privileged | {
        "name": "nvidia-device-plugin", "command": ["/bin/sh", "-c"], "args": ["/bin/entrypoint.sh"], "env": [
            *variables(PASS_DEVICE_SPECS="true", FAIL_ON_INIT_ERROR="true", DEVICE_ID_STRATEGY="uuid",
                       DEVICE_LIST_STRATEGY="cdi-annotations,cdi-cri", CDI_ANNOTATION_PREFIX="cdi.k8s.io/",
                       CDI_ENABLED="true", NVIDIA_CDI_HOOK_PATH=f"{toolkit}/toolkit/nvidia-cdi-hook",
                       NVIDIA_VISIBLE_DEVICES="all", NVIDIA_DRIVER_CAPABILITIES="all", MPS_ROOT=mps_root,
                       MIG_STRATEGY=strategy, NVIDIA_MIG_MONITOR_DEVICES="all"),
            *values.get("env", [])]}
    plugin_pod = pod_of(plugin, {})
    script = {"configMap": {"name": "nvidia-device-plugin-entrypoint", "defaultMode": 0o700}}
    mount(plugin_pod, [plugin], "/bin/entrypoint.sh", script, subPath="entrypoint.sh", readOnly=True)
    for path in [SOCKETS, "/run/nvidia/validations", "/var/run/cdi"]:
        mount(plugin_pod, [plugin], path, host(path))
    mount(plugin_pod, [plugin], "/driver-root", host(driver), mountPropagation="HostToContainer")
    mount(plugin_pod, [plugin], "/host", host("/"), readOnly=True)

    mps: Object = privileged | {"name": "mps-control-daemon-ctr", "command": ["mps-control-daemon"],
                                "env": variables(MIG_STRATEGY=strategy)}
    shm: Object = privileged | {"name": "mps-control-daemon-mounts", "command": ["mps-control-daemon", "mount-shm"]}
    mps_pod = pod_of(mps, {"nvidia.com/mps.capable": "true"}) | {"hostPID": True, "initContainers": [shm]}
    mount(mps_pod, [shm], "/mps", host(mps_root), mountPropagation="Bidirectional")
    if "config" in values:
        add_config_manager(plugin_pod, values["config"], "nvidia-device-plugin")
        add_config_manager(mps_pod, values["config"], "/usr/bin/mps-control-daemon")

    made = [daemonset(name, {"app": name}, pod) for name, pod in [(NVIDIAS, plugin_pod), (OPERATORS_MPS, mps_pod)]]
    for each in made:
        each["metadata"]["ownerReferences"] = [{"apiVersion": "nvidia.com/v1", "kind": "ClusterPolicy",
                                                "name": policy["metadata"]["name"], "uid": policy["metadata"]["uid"]}]
    return made


def dra_driver(image: str = "localhost/dra-driver", gpus: bool = True, kubelet: str = "/var/lib/kubelet",
               **env: str) -> Object:
    """The DaemonSet of a release `nvidia` of the DRA driver's chart. Its containers only sleep."""

    def container(name: str, program: str) -> Object:
        return {"name": name, "image": image, "command": ["/bin/sh", "-c"],
                "args": [f"# {program} -v 4\ntrap exit TERM; sleep 100000 & wait"],
                "env": variables(CDI_ROOT="/var/run/cdi", KUBELET_PLUGINS_DIRECTORY_PATH=f"{kubelet}/plugins",
                                 KUBELET_REGISTRAR_DIRECTORY_PATH=f"{kubelet}/plugins_registry", **env)}

    containers = [container("compute-domains", "compute-domain-kubelet-plugin")]
    containers += [container("gpus", "gpu-kubelet-plugin")] if gpus else []
    terms = [{"matchExpressions": [{"key": key, "operator": "In", "values": ["true"]}]}
             for key in ["feature.node.kubernetes.io/pci-10de.present", "nvidia.com/gpu.present"]]
    pod = {"priorityClassName": "system-node-critical", "containers": containers,
           "tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists", "effect": "NoSchedule"}],
           "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
               "nodeSelectorTerms": terms}}}}
    for path in f"{kubelet}/plugins_registry", f"{kubelet}/plugins", "/var/run/cdi":
        mount(pod, containers, path, host(path))
    made = daemonset(DRA_DRIVER, {f"{DRA_CHART}-component": "kubelet-plugin"}, pod)
    made["metadata"]["labels"] = {"app.kubernetes.io/name": DRA_CHART, "app.kubernetes.io/instance": "nvidia",
                                  "helm.sh/chart": f"{DRA_CHART}-0.5.0"}
    return made
