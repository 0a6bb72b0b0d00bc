"""Values that were written for NVIDIA's chart, in the ways in which people pass them."""

import json
import re
import shutil
import subprocess

import pytest
import yaml

from support.shipped.chart import (
    CHART,
    HELM,
    MPS,
    NAME,
    NVIDIA_VALUES,
    ONE_ON_FULL_NODES,
    ONE_STRATEGY,
    Release,
    env,
    host_folders,
)


def nested(paths, value):
    values = {}
    for path in paths:
        *sections, name = path.split(".")
        section = values
        for each in sections:
            section = section.setdefault(each, {})
        section[name] = value
    return values


def reusing(tmp_path, old_values):
    """`helm upgrade --reuse-values` renders with all values of the old release in place of values.yaml."""
    chart = shutil.copytree(CHART, tmp_path / "ndp")
    (chart / "values.yaml").write_text(json.dumps(old_values))
    return Release({"strictValues": True}, chart=chart)


def test_unknown_keys_are_warnings_with_the_nearest_key():
    nearest = {
        "migStrategi": "migStrategy",
        "runtimeClass": "runtimeClassName",
        "nodeselector": "nodeSelector",
        "devicePlugin.tolerations": "tolerations",
        "devicePlugin.nodeSelector": "nodeSelector",
        "devicePlugin.hostNetwork": "devicePlugin.enableHostNetwork",
        "gfd.enable": "gfd.enabled",
        "config.maps": "config.map",
        "image.tga": "image.tag",
        "image.repo": "image.repository",
        "imagePullPolicy": "image.pullPolicy",
        "apy": "api",
        "updateStrategy.maxUnavailable": "updateStrategy.rollingUpdate.maxUnavailable",
    }
    release = Release(nested(nearest, "x"))
    assert dict(re.findall(r'"(.*)": unknown key. The nearest known key is (.*)\.', release.warnings)) == nearest
    assert release.objects == Release({}).objects


def test_a_key_of_other_charts_gets_no_unrelated_suggestion():
    keys = ["serviceMonitor", "rbac", "image.digest", "extraEnv", "serviceAccount", "replicaCount", "commonLabels",
            "initContainers", "livenessProbe", "cdi.enabled", "mps.replicas", "x"]
    warnings = Release(nested(keys, "x")).warnings
    assert set(re.findall(r'"(.*)": unknown key\.$', warnings, re.MULTILINE)) == set(keys)


def test_a_configuration_file_among_the_values():
    assert "belong in the text of config.map.default" in Release({"config": yaml.safe_load(MPS)}).warnings
    assert Release({"health": {"recovery": {}}, "autoReset": True}).warnings.count("of config.map.default") == 2


@pytest.mark.parametrize(("config", "place"), [
    ({"map": {"config": MPS}}, "each file of config.map"),
    ({"name": "mine"}, "each file of the ConfigMap of config.name")])
def test_nobody_with_a_configuration_file_is_told_to_add_another(config, place):
    warnings = Release({"config": config, "health": {"recovery": {}}}).warnings
    assert f"belong in {place} that your nodes use." in warnings and "config.map.default" not in warnings


@pytest.mark.parametrize(("more", "is_auto"), [({}, True), ({"runtimeClassName": "nvidia"}, False)])
def test_a_file_of_an_own_config_map_gets_auto_by_default_and_may_name_another_strategy(more, is_auto):
    release = Release({"config": {"name": "mine"}} | more)
    variables = env(release.pod())
    assert ("WAIT_FOR_DRIVER" in variables) == is_auto and "DEVICE_LIST_STRATEGY" not in variables
    assert not is_auto or {"/", "/var/run/cdi"} <= set(host_folders(release.pod()))
    assert "starts without its GPU" not in release.warnings


def test_the_operators_list_of_variables_is_ignored_as_by_nvidias_chart():
    release = Release({"devicePlugin": {"env": [{"name": "MIG_STRATEGY", "value": "mixed"}]}})
    assert release.objects == Release({}).objects
    assert "devicePlugin.env: a list has no effect" in release.warnings


@pytest.mark.parametrize(
    ("value", "named"),
    [
        ("resources.limit.memory=1Gi", '"resources.limit": unknown key'),
        ("config.default=a", "config.default: has no effect"),
        ("networkPolicy.enabled=true", "networkPolicy.from: is empty"),
    ],
)
def test_likely_mistakes_are_warnings(value, named):
    assert named in Release({}, f"--set={value}").warnings


def test_a_key_stays_text_in_its_warning():
    release = Release({"a\n---\nkind: \x1b": 1, "gfd.enabled": True})
    assert release.objects == Release({}).objects
    assert '"gfd.enabled": unknown key. In a file' in release.warnings


def test_a_new_default_install_has_no_warning():
    command = [HELM, "install", "r", CHART, "--namespace=gpus", "--dry-run=client"]
    notes = subprocess.run(command, check=True, capture_output=True, text=True).stdout.partition("NOTES:")[2]
    assert "The pods are privileged" in notes and "NVIDIA's chart" not in notes
    # Without a cluster, Helm may assume an old Kubernetes.
    assert not re.findall("WARNING (?!Kubernetes).*", notes)


def test_the_notes_have_the_warnings():
    command = [HELM, "install", "r", CHART, "--namespace=gpus", "--dry-run=client", "--set=migStrategi=none"]
    notes = subprocess.run(command, check=True, capture_output=True, text=True).stdout.partition("NOTES:")[2]
    assert "The nearest known key is migStrategy" in notes
    assert "are privileged and mount the host's root filesystem" in notes


@pytest.mark.parametrize("empty", [None, ""])
@pytest.mark.parametrize("depth", [0, 1, 2])
def test_an_empty_value_is_not_set(empty, depth):
    keys = json.loads((CHART / "files/keys.json").read_text()).keys() - {"affinity", "tolerations", "priorityClassName"}
    values = nested([path for path in keys if path.count(".") == depth], empty)
    assert Release(values).objects == Release({}).objects


def test_null_removes_the_placement():
    release = Release({"affinity": None, "tolerations": None, "priorityClassName": None, "resources": {"limits": None}})
    assert not {"tolerations", "priorityClassName"} & release.pod().keys()
    assert release.pod()["affinity"] == ONE_ON_FULL_NODES
    assert "also run on nodes without a GPU" in release.warnings


def test_set_and_set_string_agree():
    values = (
        "gfd.enabled=false,failOnInitError=false,mps.enabled=true,devicePlugin.port=80,image.tag=20250101,"
        "nodeSelector.gpu=true,podAnnotations.port=1,updateStrategy.rollingUpdate.maxUnavailable=2"
    )
    release = Release({}, f"--set={values}")
    assert release.objects == Release({}, f"--set-string={values}").objects
    assert release.pod()["nodeSelector"] == {"gpu": "true"}
    assert release.pod()["containers"][0]["image"] == "localhost/ndp:20250101"


def test_reused_values_of_nvidias_chart(tmp_path):
    old = yaml.safe_load(NVIDIA_VALUES)
    old["affinity"] = Release({}).pod()["affinity"]
    assert reusing(tmp_path, old).objects == Release(old).objects


@pytest.mark.parametrize("nodes", [None, {"pool": "gpu"}])
def test_reused_values_without_an_affinity_keep_to_gpu_nodes(tmp_path, nodes):
    old = {"legacyDaemonsetAPI": None, "affinity": {}, "gfd": {"enabled": True, "nodeSelector": nodes}}
    found = {"feature.node.kubernetes.io/pci-10de.present": "true"}
    assert reusing(tmp_path, old).pod()["nodeSelector"] == (nodes or found)


def test_subcharts_with_aliases_and_globals(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/ndp")
    aliases = ["nvidia-device-plugin", "t4", "unused"]
    uses = [{"name": "ndp", "version": "*", "alias": each, "condition": f"{each}.enabled"} for each in aliases]
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": uses}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    t4 = {"enabled": True, "strictValues": True, "migStrategy": "single", "resources": None}
    release = Release({"global": {"cluster": "a"}, "t4": t4, "unused": {"enabled": False}}, chart=tmp_path)
    strategies = {name: env(each["template"]["spec"]).get("MIG_STRATEGY") for name, each in release.daemonsets.items()}
    assert strategies == {NAME: None, "r-t4": "single"}
    assert release.daemonsets["r-t4"]["selector"]["matchLabels"]["app.kubernetes.io/name"] == "t4"


VERSION = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
DIGEST = f"sha256:{'a' * 64}"
LIKE_NVIDIAS = ["v0.12.3-rc.1", "v0.13.0", "v0.14.5-ubuntu20.04", "v0.99.0", f"v0.17.1@{DIGEST}"]


@pytest.mark.parametrize("repository", [None, "nvcr.io/nvidia/k8s-device-plugin"])
@pytest.mark.parametrize("tag", [*LIKE_NVIDIAS, f"v{VERSION}", "v1.0.0"])
def test_nvidias_image_or_version_is_replaced(repository, tag):
    release = Release({"image": {"repository": repository, "tag": tag}})
    image = f"localhost/ndp:{VERSION}"
    assert release.pod()["containers"][0]["image"] == image
    assert f":{tag} names NVIDIA's image or version. The pods use {image} instead" in release.warnings


@pytest.mark.parametrize(("repository", "tag"), [
    *(("registry.example/ndp", each) for each in [*LIKE_NVIDIAS, f"v{VERSION}", f"v{VERSION}@{DIGEST}", "v1.0.0"]),
    ("registry.example/plugin", "v0.99.0"),
    *(("localhost/ndp", each) for each in ["0.14.0", f"{VERSION}@{DIGEST}", "v2-test"])])
def test_the_users_own_tag_stays(repository, tag):
    release = Release({"image": {"repository": repository, "tag": tag}})
    assert release.pod()["containers"][0]["image"] == f"{repository}:{tag}"
    assert ("If the tag is left from NVIDIA's" in release.warnings) == (tag in LIKE_NVIDIAS and "/ndp" in repository)


@pytest.mark.parametrize("version", ["0.17.1", "0.21.0", "1.0.0"])
def test_a_later_published_chart_treats_tags_in_the_same_way(tmp_path, version):
    chart = shutil.copytree(CHART, tmp_path / "ndp")
    for name, old, new in [("Chart.yaml", VERSION, version), ("values.yaml", "localhost/", "published.example/"),
                           ("files/keys.json", "localhost/", "published.example/")]:
        (chart / name).write_text((chart / name).read_text().replace(old, new))
    for own, used in ({}, f"published.example/ndp:{version}"), ({"repository": "a/ndp"}, "a/ndp:v0.17.1"):
        assert Release({"image": {"tag": "v0.17.1"} | own}, chart=chart).pod()["containers"][0]["image"] == used


@pytest.mark.parametrize(("name", "tag", "named"), [
    ("ndp", "0.10.0", "0.10.0"), ("ndp", "v0.11.0", "0.11.0"), ("ndp", "0.99.1", "0.99.1"),
    ("ndp", f"0.11.0@sha256:{'a' * 64}", "0.11.0"),
    ("ndp", "", None), ("ndp", "{version}", None), ("ndp", f"v{{version}}@sha256:{'a' * 64}", None),
    ("ndp", "1.2.3", None), ("ndp", "2027.01.04", None), ("ndp", "0.11.0-patched", None), ("ndp", "0.1.2.3", None),
    ("ndp", f"sha256:{'0' * 64}", None), ("our-ndp", "0.10.0", None)])
def test_an_image_of_another_version_is_a_warning(name, tag, named):
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
    image = {"repository": f"registry.example/{name}", "tag": tag.format(version=version)}
    warnings = Release({"image": image}).warnings
    said = re.findall(r"^image\.tag: names version (\S+), but this chart is for ndp (\S+)\. ", warnings, re.MULTILINE)
    assert said == ([(named, version)] if named else [])
    assert ("with a published chart, delete image.tag" in warnings) == bool(named)


def test_reused_values_without_pod_labels_and_test_resources(tmp_path):
    old = yaml.safe_load((CHART / "values.yaml").read_text())
    del old["podLabels"], old["test"]["resources"]
    assert reusing(tmp_path, old).objects == Release({}).objects


@pytest.mark.parametrize("override", [{}, {"app.kubernetes.io/name": "mine"}])
def test_each_daemonset_selects_only_its_pods(override):
    values = nested(["componentSelectorLabels.enabled", "gfd.enabled", "mps.enabled"], True)
    daemonsets = Release(values | {"selectorLabelsOverride": override}).daemonsets
    usual = {"name": "nvidia-device-plugin", "instance": "r", "component": "k8s-device-plugin"}
    wanted = override or {f"app.kubernetes.io/{key}": value for key, value in usual.items()}
    assert daemonsets[NAME]["selector"]["matchLabels"] == wanted and len(daemonsets) == 3
    for one in daemonsets.values():
        for other in daemonsets.values():
            selects = one["selector"]["matchLabels"].items() <= other["template"]["metadata"]["labels"].items()
            assert selects == (one is other)


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"deviceListStrategy": "auto"},
        {"config": {"name": "mine"}},
        {"config": {"map": {"a": "flags: text"}}},
        {"runtimeClassName": None, "securityContext": {"capabilities": {"drop": ["ALL"]}}},
    ],
)
def test_nvidias_runtime_needs_no_more_privileges(values):
    release = Release({"runtimeClassName": "nvidia"} | values)
    assert "privileged" not in json.dumps(release.pod()) and "Privileges" not in release.warnings
    assert not any("/" in host_folders(each["template"]["spec"]) for each in release.daemonsets.values())


@pytest.mark.parametrize(
    ("values", "more"),
    [
        ({"runtimeClassName": "crun"}, "are privileged and mount the host's root filesystem"),
        ({"nvidiaDriverRoot": "/"}, "are privileged"),
        ({"runtimeClassName": "nvidia", "config": {"map": {"a": ONE_STRATEGY % "cdi-cri"}}},
         "mount the host's root filesystem"),
    ],
)
def test_more_privileges_are_a_warning(values, more):
    assert f"the pods {more}, " in Release(values).warnings


def test_a_mig_layout_is_named_as_the_cause_of_privileges():
    warnings = Release({"runtimeClassName": "nvidia", "mig": {"layout": "own", "configMap": "layouts"}}).warnings
    assert "are privileged and mount the host's root filesystem, to set up MIG layouts" in warnings
    assert "envvar" not in warnings


def test_mps_gets_the_settings_of_the_pods():
    values = {"resources": {"limits": {"memory": "1Gi"}}, "podSecurityContext": {"runAsUser": 0}}
    pod = Release(values | {"config": {"map": {"a": MPS}}, "mps": {"enableHostNetwork": True}}).pod("-mps")
    assert pod["hostNetwork"] and pod["dnsPolicy"] == "ClusterFirstWithHostNet"
    assert pod["securityContext"] == values["podSecurityContext"]
    assert all(each["resources"] == values["resources"] for each in pod["containers"] + pod["initContainers"])


@pytest.mark.parametrize(
    ("plugin", "gfd", "nfd", "suffixes"),
    [
        (True, True, None, {"", "-gpu-finder"}),
        (True, False, True, {"", "-gpu-finder"}),
        (True, True, False, {""}),
        (False, True, None, {"-labels", "-gpu-finder"}),
        (False, False, None, set()),
    ],
)
def test_which_pods_run(plugin, gfd, nfd, suffixes):
    release = Release({"devicePlugin": {"enabled": plugin}, "gfd": {"enabled": gfd}, "nfd": {"enabled": nfd}})
    assert release.daemonsets.keys() == {NAME + each for each in suffixes}


def test_the_pod_on_all_nodes_has_nothing_of_the_plugins():
    values = {"runtimeClassName": "nvidia", "securityContext": {"privileged": True}, "nodeSelector": {"gpu": "yes"}}
    worker = {"tolerations": [{"key": "b"}], "nodeSelector": {"pool": "a"}}
    pod = Release(values | {"tolerations": [{"key": "a"}], "nfd": {"enabled": True, "worker": worker}}).pod(
        "-gpu-finder"
    )
    assert not re.search("privileged|hostPath|runtimeClassName|gpu.present", json.dumps(pod))
    assert pod["nodeSelector"] == {"kubernetes.io/os": "linux", "pool": "a"}
    assert pod["tolerations"] == [{"key": "a"}, {"key": "b"}]


def test_labels_that_nothing_sets_are_a_warning():
    label = "feature.node.kubernetes.io/custom-gpu"
    warnings = Release({"gfd": {"enabled": True}, "nodeSelector": {label: "true"}}, "--kube-version=1.29.0").warnings
    assert f"only Node Feature Discovery sets {label}." in warnings and "Set agent.labelNode=true" in warnings


def test_labels_without_the_plugin_leave_the_kubelet_alone():
    values = {"devicePlugin": {"enabled": False}, "gfd": {"enabled": True, "noTimestamp": True}, "sleepInterval": 30}
    pod = Release(values | {"runtimeClassName": "nvidia"}).pod("-labels")
    assert not host_folders(pod)
    variables = {"AGENT_DIR": "/run/ndp", "GFD_NO_TIMESTAMP": "true", "GFD_SLEEP_INTERVAL": "30s"}
    assert env(pod, "gpu-feature-discovery-ctr") == variables
