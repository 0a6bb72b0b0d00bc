"""Helm accepts a value that no template reads. So each value of files/keys.json must change what is rendered."""

import functools
import json
import subprocess

import pytest
import yaml

from support.shipped.chart import CHART, HELM

KINDS = {path: key["kind"] for path, key in json.loads((CHART / "files/keys.json").read_text()).items()
         if key["kind"] not in ("section", "ignored")}
LIMITS = {"limits": {"memory": "77Mi"}}

# A flag is tried both on and off. Any other value is compared with its default.
SAMPLE_OF_KIND = {"text": "sample", "words": "sample", "path": "/sample", "port": 7777, "texts": {"sample": "text"},
                  "variables": {"SAMPLE": "text"}, "files": {"default": "version: v1"}, "map": {"sample": "text"},
                  "list": [{"name": "sample"}], "count": 7, "alerts": {"NdpDown": {"disabled": True}}}
# For the values that refuse the sample of their kind.
SAMPLES = {
    "api": "dra",
    "agent.evictMinAge": "7m",
    "agent.repairDriverWait": "7m",
    "agent.repairGpus": 7,
    "config.fallbackStrategies": "empty",
    "deviceDiscoveryStrategy": "nvml",
    "deviceIDStrategy": "index",
    "deviceListStrategy": "cdi-cri",
    "dra.evictMinAge": "7m",
    "driverRootPropagation": "None",
    "image.pullPolicy": "Never",
    "mig.layout": "all-disabled",
    "migStrategy": "mixed",
    "nfd.worker": {"priorityClassName": "sample"},
    "updateStrategy.type": "OnDelete",
} | {path: LIMITS for path, kind in KINDS.items() if kind == "map" and path.endswith("resources")}

FILES = {"config.map": {"default": "version: v1", "sample": "version: v1"}}
LABELS_ONLY = {"devicePlugin.enabled": False, "gfd.enabled": True}
REPAIR = {"agent.repairCondition": "Sample"}
# What a value needs to have an effect, besides `enabled` in its own section.
NEEDS = {
    "agent.evictMinAge": {"agent.evict": True},
    "agent.memory": {"resources": LIMITS},
    "agent.repairDriverWait": REPAIR,
    "agent.repairGpus": REPAIR,
    "config.default": FILES,
    "config.fallbackStrategies": FILES,
    "devicePlugin.allowReset": {"runtimeClassName": "nvidia"},
    "gfd.enableHostNetwork": LABELS_ONLY,
    "gfd.noTimestamp": LABELS_ONLY,
    "gfd.resources": LABELS_ONLY,
    "gfd.securityContext": LABELS_ONLY,
    "gfd.sleepInterval": LABELS_ONLY,
    "mps.disableMPS": {"mps.enabled": False, "config.name": "sample"},
    "noTimestamp": LABELS_ONLY,
    "sleepInterval": LABELS_ONLY,
}
# The values that change no object, and why.
EXCEPTIONS = {
    "allowDefaultNamespace": "it only lifts the refusal of the namespace `default`",
    "strictValues": "it only turns the warnings about unknown keys into an error",
}


def nested(values):
    tree = {}
    for path, value in values.items():
        *sections, name = path.split(".")
        functools.reduce(lambda section, each: section.setdefault(each, {}), sections, tree)[name] = value
    return tree


@functools.cache
def rendered(values):
    """Without comments, because a warning about a value is not an effect."""
    done = subprocess.run([HELM, "template", "r", CHART, "--namespace=gpus", "--kube-version=1.36.0", "-f", "-"],
                          input=values, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{done.stderr}Add the value to SAMPLES or NEEDS."
    return [each for each in yaml.load_all(done.stdout, yaml.CSafeLoader) if each]


def has_effect(path):
    switch = path.split(".")[0] + ".enabled"
    needs = ({switch: True} if switch in KINDS else {}) | NEEDS.get(path, {})
    if KINDS[path] == "flag":
        one, other = needs | {path: False}, needs | {path: True}
    else:
        one, other = needs, needs | {path: SAMPLES.get(path, SAMPLE_OF_KIND[KINDS[path]])}
    return rendered(json.dumps(nested(one))) != rendered(json.dumps(nested(other)))


@pytest.mark.parametrize("path", KINDS)
def test_each_value_changes_what_is_rendered(path):
    if path in EXCEPTIONS:
        assert not has_effect(path), "remove it from EXCEPTIONS"
    else:
        assert has_effect(path), "use it in a template, or add what it depends on to NEEDS"


def test_the_tables_name_only_values_that_exist():
    assert SAMPLES.keys() | NEEDS.keys() | EXCEPTIONS.keys() <= KINDS.keys()
