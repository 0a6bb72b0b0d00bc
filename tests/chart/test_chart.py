"""The Helm chart, rendered by the real helm program (make chart-test)."""

import filecmp
import json
import re
import subprocess
import sys

import pytest
import yaml

from support import ROOT
from support.shipped.chart import (
    CHART,
    HELM,
    MPS,
    NVIDIA_VALUES,
    ONE_STRATEGY,
    container,
    env,
    host_folders,
    run_helm,
    volumes,
)

DEFAULT_ENV = {"AGENT_DIR": "/run/ndp", "DEVICE_LIST_STRATEGY": "auto", "LISTEN_ADDRESS": ":9440", "WAIT_FOR_DRIVER": "true"}


@pytest.fixture
def render(tmp_path):
    """Renders the chart; returns its objects by kind and name."""

    def render(values, *arguments):
        result = run_helm(tmp_path, values, *arguments)
        assert result.returncode == 0, result.stderr
        return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(result.stdout) if each}

    return render


@pytest.fixture
def pod(render):
    """Renders the chart; returns the spec of its pods."""
    return lambda values: render(values)["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]["spec"]


def test_lint():
    subprocess.run([HELM, "lint", "--strict", CHART, "--namespace", "gpus"], check=True)


def test_mig_layouts_get_privileges_and_only_the_state_label(render, pod):
    in_file = pod({"runtimeClassName": "nvidia", "config": {"map": {"default": "mig: {layout: all-balanced}"}}})
    assert in_file["containers"][0]["securityContext"]["privileged"] and "/" in host_folders(in_file)
    for from_label in False, True:
        objects = render({"mig": {"fromLabel": from_label}}, "--kube-version=1.30.0")
        policy = json.dumps(objects["ValidatingAdmissionPolicy", "nvidia-device-plugin-agent"])
        allowed, _ = re.findall(r"k\.matches\('(.*?)'\)", policy)
        assert bool(re.match(allowed, "nvidia.com/mig.config.state")) == from_label
        assert not re.match(allowed, "nvidia.com/mig.config")


def test_layouts_get_the_nodes_dev_if_the_driver_root_lacks_it(pod):
    gke = {"nvidiaDriverRoot": "/home/kubernetes/bin/nvidia", "nvidiaDevRoot": "/"}
    layout = {"mig": {"layout": "all-balanced"}}
    container = {"nvidiaDriverRoot": "/run/nvidia/driver", "nvidiaDevRoot": "/run/nvidia/driver/"}
    for values in gke, layout, layout | container:
        assert "/dev" not in volumes(pod(values), "nvidia-device-plugin-ctr")
    both = pod(gke | layout)
    assert "/dev" in host_folders(both)
    assert {"name": "dev", "mountPath": "/dev"} in both["containers"][0]["volumeMounts"]


def test_the_plugin_has_time_to_finish_the_change_of_a_gpu(pod):
    assert pod({})["terminationGracePeriodSeconds"] == 120


def test_generated_files_are_up_to_date(tmp_path):
    subprocess.run([sys.executable, ROOT / "deploy/generate.py", HELM, tmp_path], check=True)
    for name in ("chart/README.md", "chart/files/keys.json", "ndp.yaml", "ndp-1.30.yaml", "ndp-observe.yaml"):
        assert filecmp.cmp(ROOT / "deploy" / name, tmp_path / name, shallow=False), f"{name}: run make chart"


def test_the_manifest_with_policies_warns_of_renaming():
    head = (ROOT / "deploy/ndp-1.30.yaml").read_text().partition("\n---\n")[0]
    assert "namePrefix or nameSuffix" in head


def test_version_is_that_of_the_program():
    version = re.search(r"project\(ndp VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())[1]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (version, version)


def test_every_value_is_in_the_schema_and_in_the_table():
    keys = json.loads((CHART / "files/keys.json").read_text())
    wanted = {path for path, key in keys.items() if key["kind"] not in ("section", "ignored")}
    wanted = {re.sub(r"^updateStrategy.*", "updateStrategy", path) for path in wanted}
    from_nvidia_only = {"noTimestamp", "sleepInterval"}
    table = set(re.findall(r"^\| `([\w.]+)`", (CHART / "README.md").read_text(), re.MULTILINE))
    assert table == wanted - from_nvidia_only


def test_default_works_on_any_node(render):
    objects = render({})
    daemonset = objects["DaemonSet", "nvidia-device-plugin"]["spec"]
    spec = daemonset["template"]["spec"]
    assert daemonset["updateStrategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    assert spec["tolerations"] == [{"operator": "Exists"}]
    assert env(spec) == DEFAULT_ENV
    assert not any("resources" in each for each in spec["containers"])
    assert host_folders(spec) == {"/", "/dev", "/var/lib/kubelet/device-plugins", "/var/lib/kubelet/pod-resources",
                                  "/var/run/cdi"}


def test_nvidia_values_can_be_reused(pod):
    spec = pod(NVIDIA_VALUES)
    assert env(spec) == DEFAULT_ENV
    assert spec["containers"][0]["image"].startswith("registry.example/ndp:")


def test_values_reach_the_program(pod):
    values = {
        "deviceListStrategy": "envvar,cdi-cri",
        "migStrategy": "mixed",
        "failOnInitError": False,
        "compatWithCPUManager": True,
        "deviceIDStrategy": "index",
        "deviceDiscoveryStrategy": "nvml",
        "nvidiaDriverRoot": "/run/nvidia/driver",
        "nvidiaDevRoot": "/",
        "gdsEnabled": True,
        "cdi": {"nvidiaHookPath": "/opt/nvidia-ctk"},
        "devicePlugin": {"port": 80, "env": {"LOG_FORMAT": "json", "V": 4}},
    }
    spec = pod(values)
    assert env(spec) == {
        "WAIT_FOR_DRIVER": "true",
        "DEVICE_LIST_STRATEGY": "envvar,cdi-cri",
        "MIG_STRATEGY": "mixed",
        "NVIDIA_MIG_MONITOR_DEVICES": "all",
        "FAIL_ON_INIT_ERROR": "false",
        "PASS_DEVICE_SPECS": "true",
        "DEVICE_ID_STRATEGY": "index",
        "DEVICE_DISCOVERY_STRATEGY": "nvml",
        "NVIDIA_DRIVER_ROOT": "/run/nvidia/driver",
        "NVIDIA_DEV_ROOT": "/",
        "GDS_ENABLED": "true",
        "NVIDIA_CDI_HOOK_PATH": "/opt/nvidia-ctk",
        "AGENT_DIR": "/run/ndp",
        "LISTEN_ADDRESS": ":80",
        "LOG_FORMAT": "json",
        "V": "4",
    }
    assert {"/run/nvidia/driver", "/var/run/cdi"} < host_folders(spec)


@pytest.mark.parametrize(
    ("values", "capabilities"),
    [
        ({}, None),
        ({"migStrategy": "single"}, ["SYS_ADMIN"]),
        ({"deviceListStrategy": "volume-mounts"}, ["SYS_ADMIN"]),
    ],
)
def test_few_privileges_when_a_runtime_brings_the_driver(pod, values, capabilities):
    spec = pod({"deviceListStrategy": "envvar"} | values)
    context = spec["containers"][0]["securityContext"]
    assert "privileged" not in context
    assert context["capabilities"] == {"drop": ["ALL"]} | ({"add": capabilities} if capabilities else {})
    assert host_folders(spec) == {"/var/lib/kubelet/device-plugins", "/var/lib/kubelet/pod-resources"}


@pytest.mark.parametrize("values", [
    {}, {"deviceListStrategy": "envvar"}, {"deviceListStrategy": "cdi-cri", "dra": {"enabled": True}},
    {"gfd": {"enabled": True}, "devicePlugin": {"enabled": False}},
    {"config": {"map": {"default": "sharing: {mps: {resources: [{name: nvidia.com/gpu, replicas: 2}]}}"}}}])
def test_only_containers_without_nvidias_hooks_have_a_read_only_root(render, values):
    """With such a root, crun before 1.28 fails on the hooks."""
    specs = [each["spec"].get("template", each)["spec"] for (kind, _), each in render(values).items()
             if kind in ("DaemonSet", "Pod")]
    assert specs
    for each in (each for spec in specs for each in spec["containers"] + spec.get("initContainers", [])):
        has_no_hooks = {"name": "NVIDIA_VISIBLE_DEVICES", "value": "void"} in each.get("env", [])
        assert each["securityContext"].get("readOnlyRootFilesystem", False) == has_no_hooks, each["name"]


def test_the_agent_has_a_token_and_no_privileges(render):
    objects = render({})
    spec = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]["spec"]
    agent = container(spec, "agent")
    assert agent["securityContext"] == {
        "runAsNonRoot": True,
        "runAsUser": 65534,
        "runAsGroup": 65534,
        "readOnlyRootFilesystem": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    mounts = volumes(spec, "agent")
    assert mounts.keys() == {"/run/ndp", "/var/run/secrets/kubernetes.io/serviceaccount"}
    assert not any("hostPath" in volume for volume in mounts.values())
    assert volumes(spec, "nvidia-device-plugin-ctr")["/run/ndp"] == mounts["/run/ndp"]
    # A token is nowhere else.
    assert spec["automountServiceAccountToken"] is False
    containers = spec["containers"] + spec["initContainers"]
    assert [each["name"] for each in containers if "api-access" in str(each["volumeMounts"])] == ["agent"]


def test_the_agent_has_few_rights(render):
    objects = render({})
    assert objects["ClusterRole", "nvidia-device-plugin-agent"]["rules"] == [
        {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list", "watch"]},
        {"apiGroups": [""], "resources": ["events"], "verbs": ["get", "create", "patch"]},
        {"apiGroups": [""], "resources": ["nodes"], "verbs": ["patch"]},
    ]
    assert objects["Role", "nvidia-device-plugin-agent"]["rules"] == [
        {"apiGroups": ["apps"], "resources": ["daemonsets"], "verbs": ["get"],
         "resourceNames": ["nvidia-device-plugin", "nvidia-device-plugin-labels"]},
        {"apiGroups": ["nfd.k8s-sigs.io"], "resources": ["nodefeatures"],
         "verbs": ["get", "create", "update", "delete"]},
    ]
    assert objects["Role", "nvidia-device-plugin-agent"]["metadata"]["namespace"] == "gpus"
    for kind in ["ClusterRoleBinding", "RoleBinding"]:
        subject = objects[kind, "nvidia-device-plugin-agent"]["subjects"][0]
        assert subject["namespace"] == "gpus" and (subject["kind"], subject["name"]) in objects


@pytest.mark.parametrize(("version", "agent", "policies", "labels"), [
    ("1.30.2-eks-1", {}, True, True), ("1.30.0", {"labelNode": False}, True, False),
    ("1.30.0", {"admissionPolicies": False}, False, False),
    ("1.29.0", {}, False, False), ("1.29.0", {"labelNode": True}, False, True)])
def test_without_a_policy_nodes_are_labelled_only_on_request(tmp_path, version, agent, policies, labels):
    result = run_helm(tmp_path, {"agent": agent, "gfd": {"enabled": True}}, f"--kube-version={version}")
    assert result.returncode == 0, result.stderr
    objects = [each for each in yaml.safe_load_all(result.stdout) if each]
    assert any(each["kind"] == "ValidatingAdmissionPolicy" for each in objects) == policies
    assert any("nodes" in rule["resources"] and "patch" in rule["verbs"]
               for each in objects for rule in each.get("rules", [])) == labels


def test_the_node_condition_comes_with_a_policy(render):
    name = "nvidia-device-plugin-agent"
    objects = render({"agent": {"nodeCondition": True}})
    right = {"apiGroups": [""], "resources": ["nodes/status"], "verbs": ["patch"]}
    assert right in objects["ClusterRole", name]["rules"]
    policy = objects["ValidatingAdmissionPolicy", name]["spec"]
    assert policy["matchConditions"][0]["expression"].endswith(".endsWith(':nvidia-device-plugin-service-account')")
    assert objects["ValidatingAdmissionPolicyBinding", name]["spec"]["policyName"] == name
    spec = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]["spec"]
    assert env(spec, "agent")["NODE_CONDITION"] == "true"


def test_the_repair_condition_is_the_only_other_type(render, tmp_path):
    objects = render({"agent": {"repairCondition": "GpusWork", "repairGpus": 2, "memory": "48Mi"},
                      "resources": {"limits": {"memory": "1Gi"}}})
    policy = objects["ValidatingAdmissionPolicy", "nvidia-device-plugin-agent"]["spec"]
    assert any(each["expression"].count("c.type != 'GPUHealthy' && c.type != 'GpusWork')") == 2
               for each in policy["validations"])
    spec = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]["spec"]
    assert env(spec, "agent").items() >= {"REPAIR_CONDITION": "GpusWork", "REPAIR_GPUS": "2"}.items()
    assert spec["containers"][1]["resources"] == {"limits": {"memory": "48Mi"}}
    for kind in "Ready", "DiskPressure", "GPUHealthy", "it's":
        result = run_helm(tmp_path, {"agent": {"repairCondition": kind}}, "--kube-version=1.34")
        assert result.returncode != 0 and "is not a free type" in result.stderr


def test_a_pause_of_monitors_needs_no_new_right_and_never_stops_ndp(render, tmp_path):
    on = {"agent": {"pauseMonitors": True}}
    objects, plain = render(on), render({})
    spec = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]["spec"]
    assert env(spec)["PAUSE_MONITORS"] == env(spec, "agent")["PAUSE_MONITORS"] == "true"
    assert {key[0] for key in objects if objects[key] != plain[key]} == {"DaemonSet", "ValidatingAdmissionPolicy"}
    assert "agent.labelNode" in run_helm(tmp_path, on, "--kube-version=1.29").stderr
    for placement in [{"nodeSelector": {"nvidia.com/gpu.deploy.dcgm": "true"}},
                      yaml.safe_load((ROOT / "examples/pause-monitors/affinity.yaml").read_text())]:
        assert "would stop ndp itself" in run_helm(tmp_path, on | placement, "--kube-version=1.34").stderr


@pytest.mark.parametrize(("values", "said"), [
    ({}, set()),
    ({"securityContext": {"capabilities": {"drop": ["ALL"]}}}, {"cannot reset"}),
    ({"runtimeClassName": "nvidia"}, {"cannot reset"}),
    ({"runtimeClassName": "nvidia", "devicePlugin": {"allowReset": True}}, set()),
    ({"config": {"map": {"a": "health: {recovery: {autoReset: true}}"}}}, {"dcgm-exporter"}),
])
def test_the_notes_say_what_prevents_a_reset(values, said):
    command = [HELM, "install", "r", CHART, "--namespace=gpus", "--dry-run=client", "--values=-"]
    notes = subprocess.check_output(command, input=json.dumps(values), text=True).partition("NOTES:")[2]
    assert {each for each in ("cannot reset", "dcgm-exporter") if each in notes} == said


@pytest.mark.parametrize("auto_reset", [False, True])
def test_the_notes_say_what_one_xid_costs(auto_reset):
    file = json.dumps({"version": "v1", "health": {"recovery": {"autoReset": auto_reset}}})
    command = [HELM, "install", "r", CHART, "--namespace=gpus", "--dry-run=client", "--set=agent.admissionPolicies=true",
               f"--values={ROOT}/examples/node-repair/values.yaml", f"--set-json=config.map.default={json.dumps(file)}"]
    notes = subprocess.check_output(command, text=True).partition("NOTES:")[2]
    assert ("one XID that a reset would cure has the whole node replaced" in notes) != auto_reset


def test_the_node_condition_needs_the_policy(tmp_path):
    result = run_helm(tmp_path, {"agent": {"nodeCondition": True}}, "--kube-version=1.29")
    assert result.returncode != 0 and "agent.nodeCondition: needs Kubernetes 1.30" in result.stderr


def test_without_the_agent(render):
    objects = render({"agent": {"enabled": False}, "config": {"map": {"a": "version: v1"}}})
    pods = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]
    assert not {"Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding"} & {kind for kind, _ in objects}
    assert [each["name"] for each in pods["spec"]["containers"]] == ["nvidia-device-plugin-ctr"]
    assert env(pods["spec"]) == {
        "WAIT_FOR_DRIVER": "true",
        "CONFIG_FILE": "/config/config.yaml",
        "DEVICE_LIST_STRATEGY": "auto",
        "LISTEN_ADDRESS": ":9440",
    }
    file = {"name": "nvidia-device-plugin-configs", "items": [{"key": "a", "path": "config.yaml"}]}
    assert volumes(pods["spec"], "nvidia-device-plugin-ctr")["/config/config.yaml"] == {"configMap": file}
    assert "checksum/config" in pods["metadata"]["annotations"], "a changed file replaces the pods"


def test_agent_has_requests_and_limits_only_if_the_plugin_has(pod):
    resources = {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi", "example.com/x": 1}}
    agent = container(pod({"resources": resources}), "agent")
    assert agent["resources"] == {"requests": {"cpu": "50m", "memory": "32Mi"}, "limits": {"memory": "32Mi"}}


def test_configurations_in_the_values(render):
    configs = {"default": "version: v1", "a100": "flags: {migStrategy: mixed}"}
    objects = render({"config": {"map": configs}})
    assert objects["ConfigMap", "nvidia-device-plugin-configs"]["data"] == configs
    pods = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]
    assert "checksum/config" not in pods["metadata"]["annotations"], "a changed file must not replace the pods"
    spec = pods["spec"]
    wanted = {"CONFIG_FILE_SRCDIR": "/available-configs", "DEFAULT_CONFIG": "", "FALLBACK_STRATEGIES": "named,single"}
    assert env(spec, "agent").items() >= wanted.items()
    wanted |= {"CONFIG_FILE": "/run/ndp/config.yaml", "NVIDIA_MIG_MONITOR_DEVICES": "all"}
    assert env(spec) == DEFAULT_ENV | wanted
    for name in ["nvidia-device-plugin-ctr", "agent"]:
        files = volumes(spec, name)["/available-configs"]
        assert files == {"configMap": {"name": "nvidia-device-plugin-configs"}}


def test_configurations_of_the_users_own(pod):
    spec = pod({"config": {"name": "mine", "default": "a100"}})
    assert "DEVICE_LIST_STRATEGY" not in env(spec)
    assert env(spec, "agent")["DEFAULT_CONFIG"] == "a100"
    assert volumes(spec, "agent")["/available-configs"] == {"configMap": {"name": "mine"}}
    assert "/var/run/cdi" in host_folders(spec)


@pytest.mark.parametrize(
    ("strategies", "variable", "privileged", "cdi"),
    [
        ([None, None], "auto", True, True),
        (["envvar", "[cdi-cri]"], None, True, True),
        (["envvar", "volume-mounts"], None, False, False),
        # A variable would win over the second file. So the first one gets the program's default, envvar.
        ([None, "volume-mounts"], None, False, False),
        ([None, "auto"], None, True, True),
    ],
)
def test_the_pod_has_what_any_configuration_needs(pod, strategies, variable, privileged, cdi):
    configs = {f"{i}": ONE_STRATEGY % strategy if strategy else "flags:" for i, strategy in enumerate(strategies)}
    spec = pod({"config": {"map": configs, "default": "0"}})
    assert env(spec).get("DEVICE_LIST_STRATEGY") == variable
    assert ("privileged" in spec["containers"][0]["securityContext"]) == privileged
    assert ("/var/run/cdi" in host_folders(spec)) == cdi


def test_the_cdi_directory_moves_only_on_the_node(pod):
    spec = pod({"cdi": {"specDir": "/var/cdi/dynamic"}})
    assert host_folders(spec) & {"/var/cdi/dynamic", "/var/run/cdi"} == {"/var/cdi/dynamic"}
    assert {"name": "cdi", "mountPath": "/var/run/cdi"} in spec["containers"][0]["volumeMounts"]
    assert env(spec)["CDI_SPEC_DIR"] == "/var/run/cdi", "it wins over the key that the file has for the service"
    assert "CDI_SPEC_DIR" not in env(pod({}))


def test_mps_has_pods_of_its_own(render):
    values = {
        "config": {"map": {"a": "flags:", "b": MPS}, "default": "a"},
        "devicePlugin": {"env": {"V": 4}},
        "nodeSelector": {"pool": "a"},
        "mps": {"root": "/srv/mps", "nodeSelector": {"nvidia.com/mps.capable": "true"}},
    }
    objects = render(values)
    daemonset = objects["DaemonSet", "nvidia-device-plugin-mps"]["spec"]
    pods = daemonset["template"]
    spec = pods["spec"]
    assert daemonset["updateStrategy"] == {"type": "OnDelete"} and spec["hostPID"]
    assert spec["nodeSelector"] == {"pool": "a", "nvidia.com/mps.capable": "true"}
    shared = {"hostPath": {"path": "/srv/mps", "type": "DirectoryOrCreate"}}
    mounts = volumes(spec, "mps-control-daemon")
    assert (mounts["/mps"], mounts["/dev/shm"]) == (shared, {"hostPath": {"path": "/srv/mps/shm"}})
    assert spec["initContainers"][0]["volumeMounts"] == [
        {"name": "mps", "mountPath": "/mps", "mountPropagation": "Bidirectional"}
    ]
    variables = env(spec, "mps-control-daemon")
    assert variables["V"] == "4" and mounts["/driver-root"]["hostPath"]["path"] == "/"
    # The configuration that the plugin uses, and saves.
    assert variables["CONFIG_FILE"] == "/var/lib/kubelet/device-plugins/.ndp-config"

    plugin = objects["DaemonSet", "nvidia-device-plugin"]["spec"]
    assert not plugin["selector"]["matchLabels"].items() <= pods["metadata"]["labels"].items()
    assert env(plugin["template"]["spec"])["MPS_ROOT"] == "/srv/mps"
    assert volumes(plugin["template"]["spec"], "nvidia-device-plugin-ctr")["/mps"] == shared


def test_mps_with_a_config_map_of_the_users_own(render):
    for enabled, nodes in [(False, {"nvidia.com/mps.capable": "true"}), (True, None)]:
        objects = render({"config": {"name": "mine"}, "mps": {"enabled": enabled}})
        assert objects["DaemonSet", "nvidia-device-plugin-mps"]["spec"]["template"]["spec"].get("nodeSelector") == nodes
        plugin = objects["DaemonSet", "nvidia-device-plugin"]["spec"]["template"]["spec"]
        assert env(plugin)["MPS_ROOT"] == "/run/nvidia/mps" and "/run/nvidia/mps" in host_folders(plugin)


@pytest.mark.parametrize(
    ("values", "surge", "unavailable"),
    [
        ({"devicePlugin": {"enableHostNetwork": True}}, 0, 1),
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": "10%"}}}, "10%", 0),
        ({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 5}}}, 0, 5),
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": 0}}}, 0, 1),
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": "2", "maxUnavailable": "0%"}}}, 2, 0),
        ({"devicePlugin": {"enableHostNetwork": True}, "updateStrategy": {"rollingUpdate": {"maxSurge": 3}}}, 0, 3),
    ],
)
def test_update_strategy(render, values, surge, unavailable):
    strategy = render(values)["DaemonSet", "nvidia-device-plugin"]["spec"]["updateStrategy"]
    assert strategy["rollingUpdate"] == {"maxSurge": surge, "maxUnavailable": unavailable}


def test_pod_monitor_selects_the_pods(render):
    objects = render({"podMonitor": {"enabled": True, "labels": {"release": "prometheus"}}})
    monitor = objects["PodMonitor", "nvidia-device-plugin"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    daemonset = objects["DaemonSet", "nvidia-device-plugin"]
    assert monitor["spec"]["selector"] == daemonset["spec"]["selector"]


def test_openshift_allows_the_pods(render):
    objects = render({}, "--api-versions", "security.openshift.io/v1")
    binding = objects["RoleBinding", "nvidia-device-plugin-scc"]
    assert ("ServiceAccount", binding["subjects"][0]["name"]) in objects


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"strictValues": True, "migStrategi": "none"}, "migStrategi"),
        ({"strictValues": True, "devicePlugin": {"hostNetwork": True}}, "hostNetwork"),
        ({"strictValues": True, "devicePlugin": {"env": [{"name": "V"}]}}, "devicePlugin.env: a list"),
        ({"migStrategy": "some"}, "migStrategy"),
        ({"deviceListStrategy": "auto,envvar"}, "deviceListStrategy: 'auto,envvar'"),
        ({"failOnInitError": "never"}, "failOnInitError"),
        ({"devicePlugin": {"port": "70000"}}, "devicePlugin.port:"),
        ({"tolerations": {"operator": "Exists"}}, "tolerations"),
        ({"gfd": True}, "gfd"),
        ({"namespace": "gpus"}, "namespace:"),
        ({"config": {"fallbackStrategies": ["first"]}}, "config.fallbackStrategies:"),
        ({"agent": {"enabled": False}, "gfd": {"enabled": True}}, "gfd.enabled:"),
        ({"config": {"name": "mine", "map": {"a": ""}}}, "config.name, config.map:"),
        ({"agent": {"enabled": False}, "config": {"name": "mine"}}, "config.default:"),
        ({"config": {"map": {"a": ""}, "default": "b"}}, "config.default:"),
        ({"config": {"map": {"a": "", "b": ""}}}, "config.default: config.map has a, b"),
        ({"agent": {"enabled": False}, "config": {"map": {"a": "", "b": ""}}}, "config.map: has a, b"),
        ({"config": {"map": {"a": "x: ["}}}, "config.map.a:"),
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 1}}}, "updateStrategy.rollingUpdate:"),
        ({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 0}}}, "updateStrategy.rollingUpdate:"),
        ({"mig": {"layout": "all-balance"}}, "mig.layout:"),
        ({"mig": {"layout": "all-1g.10gb.me"}, "deviceIDStrategy": "index"}, "deviceIDStrategy:"),
        ({"mig": {"layout": "all-1g.10gb.me"}, "migStrategy": "none"}, "migStrategy:"),
    ],
)
def test_wrong_values_are_refused_by_name(tmp_path, values, named):
    result = run_helm(tmp_path, values)
    assert result.returncode != 0
    assert named in result.stderr


def test_default_namespace_is_refused(tmp_path):
    result = run_helm(tmp_path, {}, namespace="default")
    assert result.returncode != 0 and "allowDefaultNamespace" in result.stderr
    assert run_helm(tmp_path, {"allowDefaultNamespace": True}, namespace="default").returncode == 0


def test_the_pod_of_helm_test(render):
    name = ("Pod", "nvidia-device-plugin-test")
    test = {"resource": "nvidia.com/mig-1g.10gb", "nodeSelector": {"a": "b"}}
    objects = render({"runtimeClassName": "nvidia", "test": test})
    pod, selector = objects[name], objects["DaemonSet", "nvidia-device-plugin"]["spec"]["selector"]["matchLabels"]
    assert not selector.items() <= pod["metadata"]["labels"].items()
    assert (pod["spec"]["runtimeClassName"], pod["spec"]["nodeSelector"]) == ("nvidia", {"a": "b"})
    assert pod["spec"]["containers"][0]["resources"] == {"limits": {"nvidia.com/mig-1g.10gb": 1}}
    user = pod["spec"]["containers"][0]["securityContext"]
    assert (user["runAsUser"], user.get("runAsNonRoot"), user["capabilities"]) == (0, None, {"drop": ["ALL"]})
    assert name not in render({}, "--skip-tests") and name not in render({"test": {"enabled": False}})


def test_the_liveness_probe_tolerates_five_minutes(pod):
    probe = pod({})["containers"][0]["livenessProbe"]
    assert (probe["failureThreshold"] - 1) * probe["periodSeconds"] >= 300
