"""What the pods see of the node, and who can reach them."""

import pytest

from support.shipped.chart import NAME, Release, host_folders, volumes

PLUGINS = "/var/lib/kubelet/device-plugins"
SNAP = "/var/snap/microk8s/common"


@pytest.mark.parametrize(
    ("kubelet", "given", "used"),
    [
        ("/var/lib/k0s/kubelet", None, PLUGINS),
        (f"{SNAP}/var/lib/kubelet/", None, SNAP + PLUGINS),
        ("/disk, 2/var/lib/kubelet", PLUGINS, PLUGINS),
    ],
)
def test_a_moved_kubelet_directory(kubelet, given, used):
    release = Release({"kubeletDir": kubelet, "devicePluginsDir": given, "mps": {"enabled": True}})
    mounts = volumes(release.pod(), "nvidia-device-plugin-ctr")
    assert mounts["/var/lib/kubelet/pod-resources"]["hostPath"]["path"] == f"{kubelet.rstrip('/')}/pod-resources"
    assert mounts[PLUGINS]["hostPath"]["path"] == used
    assert volumes(release.pod("-mps"), "mps-control-daemon")[PLUGINS] == mounts[PLUGINS]


@pytest.mark.parametrize("given", [None, "None"])
def test_unmounts_on_the_node_reach_all_containers(given):
    release = Release({"mps": {"enabled": True}, "driverRootPropagation": given})
    pods = [release.pod(), release.pod("-mps")]
    mounts = [
        mount for pod in pods for each in pod["initContainers"] + pod["containers"] for mount in each["volumeMounts"]
    ]
    assert {each["mountPropagation"] for each in mounts if each["name"] == "driver-root"} == {
        given or "HostToContainer"
    }


def test_the_network_policy_admits_only_those_named():
    assert not Release({}).specs("NetworkPolicy")
    release = Release({"networkPolicy": {"enabled": True}})
    closed = {"podSelector": release.daemonsets[NAME]["selector"], "policyTypes": ["Ingress"]}
    assert release.specs("NetworkPolicy") == {NAME: closed}
    peers = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]
    release = Release({"networkPolicy": {"enabled": True, "from": peers}, "devicePlugin": {"port": 80}})
    rule = {"from": peers, "ports": [{"protocol": "TCP", "port": 80}]}
    assert release.specs("NetworkPolicy") == {NAME: closed | {"ingress": [rule]}}


@pytest.mark.parametrize(("values", "resets"), [
    ({}, False),
    ({"devicePlugin": {"allowReset": True}}, True),
    ({"config": {"map": {"default": "health: {recovery: {autoReset: true}}"}}}, True),
])
def test_resets_get_privileges_and_the_driver_root(values, resets):
    pod = Release({"runtimeClassName": "nvidia"} | values).pod()
    assert pod["containers"][0]["securityContext"].get("privileged", False) == resets
    assert ("/driver-root" in volumes(pod, "nvidia-device-plugin-ctr")) == resets


def test_the_plugin_knows_the_name_of_its_node():
    plugin = Release({"runtimeClassName": "nvidia"}).pod()["containers"][0]
    assert {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}} in plugin["env"]


def test_dcgm_metrics_get_the_name_of_the_node_and_no_privilege():
    pod = Release({"runtimeClassName": "nvidia", "devicePlugin": {"dcgmMetrics": True}}).pod()
    plugin = pod["containers"][0]
    assert {"name": "DCGM_METRICS", "value": "true"} in plugin["env"]
    assert {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}} in plugin["env"]
    assert plugin["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert "privileged" not in plugin["securityContext"]


def test_only_pod_metrics_show_the_processes_of_the_node():
    assert "hostPID" not in Release({"devicePlugin": {"dcgmMetrics": True}}).pod()
    pod = Release({"runtimeClassName": "nvidia", "devicePlugin": {"podMetrics": True}}).pod()
    plugin = pod["containers"][0]
    assert pod["hostPID"] is True and {"name": "POD_METRICS", "value": "true"} in plugin["env"]
    assert plugin["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    labels_only = Release({"gfd": {"enabled": True}, "devicePlugin": {"enabled": False, "podMetrics": True}})
    assert "hostPID" not in labels_only.pod("-labels")


def test_the_pod_monitor_honors_labels_only_if_asked():
    for values in {}, {"honorLabels": True}:
        (spec,) = Release({"podMonitor": {"enabled": True} | values}).specs("PodMonitor").values()
        assert spec["podMetricsEndpoints"][0].get("honorLabels") == values.get("honorLabels")


@pytest.mark.parametrize(("values", "version", "mounted"), [
    ({"nvidiaDriverRoot": "/run/nvidia/driver"}, "1.31.4", True), ({"runtimeClassName": "nvidia"}, "1.25.3-eks", True),
    ({"nvidiaDriverRoot": "/run/nvidia/driver"}, "1.33.5", True),
    ({"nvidiaDriverRoot": "/run/nvidia/driver"}, "1.34.0", False),
    ({}, "1.31.4", False), ({"nvidiaDriverRoot": "/"}, "1.31.4", False)])
def test_cgroups_are_mounted_only_if_nothing_else_tells_the_end_of_a_pod(values, version, mounted):
    spec = Release(values, f"--kube-version={version}").pod()
    assert ("/sys/fs/cgroup" in host_folders(spec)) == mounted
    mount = {"name": "cgroups", "mountPath": "/node-cgroups", "readOnly": True}
    assert (mount in spec["containers"][0]["volumeMounts"]) == mounted


@pytest.mark.parametrize(("root", "if_privileged"), [
    (None, {"/driver-root": ("/", True), "/driver-root/dev": ("/dev", False)}),
    ("/opt/driver", {"/driver-root": ("/opt/driver", False)})])
@pytest.mark.parametrize("runtime", [None, "nvidia"])
def test_only_privileged_containers_can_create_device_nodes_under_docker(root, if_privileged, runtime):
    release = Release({"nvidiaDriverRoot": root, "runtimeClassName": runtime, "deviceListStrategy": "cdi-mounts",
                       "mps": {"enabled": True}})
    for pod in release.pod(), release.pod("-mps"):
        paths = {each["name"]: each["hostPath"]["path"] for each in pod["volumes"] if "hostPath" in each}
        for each in pod.get("initContainers", []) + pod["containers"]:
            if each["name"] not in ("agent", "shared-memory"):
                mounts = {mount["mountPath"]: (paths[mount["name"]], mount.get("readOnly", False))
                          for mount in each["volumeMounts"] if mount["mountPath"].startswith("/driver-root")}
                privileged = each["securityContext"].get("privileged")
                assert mounts == (if_privileged if privileged else {"/driver-root": (root or "/", True)})
    assert ("/dev" in host_folders(release.pod())) == (not root and not runtime)
