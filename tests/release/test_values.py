"""`ndp config` reads the chart's values as Helm does: a plugin with what Helm renders has nothing to change."""

import json

import pytest
import yaml

from support import ROOT
from support.shipped.chart import CHART, MPS, NVIDIA_VALUES, ONE_STRATEGY, Release, env
from support.sim.node import eventually

KEYS = json.loads((CHART / "files/keys.json").read_text())
# The test's plugin has its own paths.
OF_CONTAINER = {"AGENT_DIR", "CONFIG_FILE", "CONFIG_FILE_SRCDIR", "HOST_ROOT", "LISTEN_ADDRESS", "CDI_SPEC_DIR"}


def all_of_kind(kind, value):
    """So a new value of the chart is tested without a change here."""
    values = {}
    for path, key in KEYS.items():
        if key["kind"] == kind and path not in ("devicePlugin.enabled", "mps.disableMPS"):
            *sections, name = path.split(".")
            section = values
            for each in sections:
                section = section.setdefault(each, {})
            section[name] = value
    return values


CASES = {str(file.relative_to(ROOT)): yaml.safe_load(file.read_text())
         for file in sorted(ROOT.glob("examples/*/*values.yaml"))} | {
    "NVIDIA's": yaml.safe_load(NVIDIA_VALUES),
    "on": all_of_kind("flag", True),
    "off": all_of_kind("flag", "False"),
    "empty": all_of_kind("text", ""),
    "paths": all_of_kind("path", "/opt/x") | {"config": {"map": {"a": MPS}}},
    "texts": {"deviceListStrategy": ["envvar", "cdi-cri"], "deviceIDStrategy": "index", "migStrategy": "single",
              "deviceDiscoveryStrategy": "nvml",
              "cdi": {"featureFlags": "disable-nvsandboxutils, disable-ipc-discoverer"}},
    "layouts": {"mig": {"layout": "a", "configMap": "b"}},
    "env wins": {"migStrategy": "single", "gdsEnabled": True,
                 "devicePlugin": {"env": {"MIG_STRATEGY": "mixed", "V": 4, "KERNEL_LOG": False, "GDS_ENABLED": ""}}},
    "runtime": {"runtimeClassName": "nvidia-cdi"},
    "no privileges": {"securityContext": {"runAsUser": 0}},
    "privileges": {"securityContext": {"privileged": True}},
    "own files": {"config": {"name": "mine"}},
    "no MPS": {"config": {"name": "mine"}, "mps": {"disableMPS": True}},
    "other files": {"config": {"map": {"default": "version: v1", "b": ONE_STRATEGY % "cdi-cri", "c": MPS}}},
    "files with envvar": {"config": {"map": {"default": "version: v1", "b": ONE_STRATEGY % "envvar"}}},
    "chosen file": {"config": {"map": {"default": "version: v1", "b": "rescanInterval: 9s"}, "default": "b"}},
}


@pytest.mark.parametrize("name", CASES)
def test_ndp_reads_values_as_helm_does(node, name):
    release = Release(CASES[name], "--kube-version=1.36.0")
    variables = env(release.pod())
    files = next((each["data"] for each in release.objects if each["metadata"]["name"].endswith("-configs")), {})
    text = files.get(variables.get("DEFAULT_CONFIG") or "default") or next(iter(files.values()), "version: v1")
    # Without a driver, the plugin compares only settings, and changes no GPU.
    node.up("pcie-t4")
    node.start_kubelet()
    has_driver = variables.get("FAIL_ON_INIT_ERROR") == "true" or "WAIT_FOR_DRIVER" not in variables
    plugin = node.start_plugin(f"--config-file={node.write_config(text)}",
                               f"--mps-root-ctr-path={node.dir}/mps", driver_root="" if has_driver else "none",
                               env={key: value for key, value in variables.items() if key not in OF_CONTAINER})
    eventually(plugin.status, "the plugin answers")

    def changes(values):
        file = node.dir / "values.yaml"
        file.write_text(yaml.safe_dump(values))
        printed = node.ndp("config", "diff", str(file), "--output=json")
        return json.JSONDecoder().raw_decode(printed, printed.index("{"))[0]["settings"]

    assert changes(CASES[name]) == {}
    assert list(changes(CASES[name] | {"mofedEnabled": variables.get("MOFED_ENABLED") != "true"})) == ["mofed-enabled"]
