"""Each example and each advised setting, on top of the values that people have, takes effect or gets a warning.

The test then follows the warning. It needs both Helm and `kubectl ndp migrate`.
"""

import re

import pytest
import yaml

from support.api.fleet import Fleet
from support.api.migration import NEW_OPERATOR, Plan, put, put_operator
from support.api.nvidia_shapes import plain_manifest
from support.cluster.values_file import merged
from support.manual import EXAMPLES
from support.shipped.chart import Release, env, host_folders, volumes

SETTINGS = {str(file.relative_to(EXAMPLES)): file.read_text() for file in sorted(EXAMPLES.rglob("*values.yaml"))} | {
    text: text for text in [
        *(f"deviceListStrategy: {each}" for each in ["auto", "cdi-mounts", "cdi-cri", "driver-mounts"]),
        "{deviceListStrategy: auto, devicePlugin: {env: {NVIDIA_VISIBLE_DEVICES: void}}}",
        "devicePlugin: {allowReset: true}",
        "devicePlugin: {env: {CDI_DISABLE_HOOKS: update-ldcache}}",
        "mig: {layout: all-disabled}",
        "mig: {fromLabel: true}",
        "migStrategy: mixed",
        "compatWithCPUManager: true",
        "deviceIDStrategy: index",
        "{nvidiaDriverRoot: /, nvidiaDevRoot: /}",
        "cdi: {nvidiaHookPath: /opt/hook}",
    ]}


def render(values):
    return Release(values, "--kube-version=1.36.0")


def migrated(folder, install):
    fleet = Fleet(folder, with_kubectl=False)
    try:
        fleet.add_node("gpu-1", labels=NEW_OPERATOR)
        install(fleet)
        return Plan(fleet).values
    finally:
        fleet.api.stop()


@pytest.fixture(scope="module")
def bases(tmp_path_factory):
    of_manifest = migrated(tmp_path_factory.mktemp("manifest"), lambda fleet: put(fleet, plain_manifest()))
    assert of_manifest["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    return [{}, {"runtimeClassName": "nvidia"}, of_manifest, of_manifest | {"runtimeClassName": "nvidia"},
            migrated(tmp_path_factory.mktemp("operator"), put_operator)]


def effects(release):
    """Its objects, and the environment variables of the plugin and the agent."""
    variables = {(each["name"], *variable) for each in release.pod()["containers"]
                 for variable in env(release.pod(), each["name"]).items()}
    return variables | {(each["kind"], each["metadata"]["name"], str(each.get("data"))) for each in release.objects
                        if each["kind"] != "DeviceClass"}  # these also depend on migStrategy


@pytest.fixture(scope="module")
def default_effects():
    return effects(render({}))


def security(release):
    return release.pod()["containers"][0]["securityContext"]


def strategy(release):
    return env(release.pod()).get("DEVICE_LIST_STRATEGY", "envvar")


def has_what_it_needs(release, setting):
    variables, privileged = env(release.pod()), security(release).get("privileged", False)
    sees_driver = "/driver-root" in volumes(release.pod(), "nvidia-device-plugin-ctr")
    opens_driver = re.search("allowReset|autoReset|layout|fromLabel|driver-mounts|void", str(setting))
    needs = [
        (opens_driver, privileged and sees_driver),
        (strategy(release) == "auto", "/" in host_folders(release.pod())),
        ("cdi" in strategy(release) or variables.get("NDP_API") == "dra", sees_driver),
        (variables.get("MIG_STRATEGY", "none") != "none", privileged or "SYS_ADMIN" in str(security(release))),
    ]
    return all(has for applies, has in needs if applies)


@pytest.mark.parametrize("name", SETTINGS)
def test_a_setting_takes_effect_or_helm_says_what_to_remove(bases, default_effects, name):
    setting = yaml.safe_load(SETTINGS[name])
    wanted = effects(render(setting)) - default_effects
    for base in bases:
        values = merged(base, setting)
        try:
            release = render(values)
            said = release.warnings
        except AssertionError as refusal:
            assert "void" in name, refusal
            release, said = None, str(refusal)
        advice = re.search(r"[Rr]emove ([\w ]+)\. The plugin then (.*)", said)
        assert bool(advice) != bool(release and has_what_it_needs(release, setting)), (base, said)
        if advice:
            before = release
            release = render({key: value for key, value in values.items() if key not in advice[1].split(" and ")})
            assert has_what_it_needs(release, setting) and "The plugin then" not in release.warnings, base
            assert ("is privileged" in advice[2]) == security(release).get("privileged", False), base
            assert ("root filesystem" in advice[2]) == ("/" in host_folders(release.pod())), base
            assert strategy(release) == ("auto" if "strategy is auto" in advice[2] else strategy(before)), base
        assert wanted <= effects(release), base
