"""Renders the chart with Helm, and reads the result."""

import copy
import json
import os
import re
import subprocess

import yaml

from support import ROOT

CHART = ROOT / "deploy/chart"
HELM = os.environ.get("HELM", ROOT / "build/chart/helm")
# Every value of NVIDIA's chart 0.20.0, as a copy of its values.yaml has them.
NVIDIA_VALUES = """
config: {name: "", map: {}, default: "", fallbackStrategies: [named, single]}
compatWithCPUManager: null
migStrategy: null
failOnInitError: null
deviceListStrategy: null
deviceIDStrategy: null
nvidiaDriverRoot: null
gdrcopyEnabled: null
gdsEnabled: null
mofedEnabled: null
deviceDiscoveryStrategy: null
nameOverride: ""
fullnameOverride: ""
namespaceOverride: ""
selectorLabelsOverride: {}
allowDefaultNamespace: false
imagePullSecrets: []
image: {repository: registry.example/ndp, pullPolicy: IfNotPresent, tag: ""}
updateStrategy: {type: RollingUpdate}
podAnnotations: {}
podSecurityContext: {}
securityContext: {}
resources: {}
nodeSelector: {}
affinity: {}
tolerations: [{key: CriticalAddonsOnly, operator: Exists}]
priorityClassName: system-node-critical
runtimeClassName: null
devicePlugin: {enabled: true}
gfd: {enabled: true, nameOverride: gpu-feature-discovery, securityContext: {privileged: true}}
nfd: {nameOverride: node-feature-discovery, master: {config: {extraLabelNs: [nvidia.com]}}}
mps: {root: /run/nvidia/mps, enableHostPID: true}
cdi: {nvidiaHookPath: null, featureFlags: null}
"""
MPS = "sharing: {mps: {resources: [{name: nvidia.com/gpu, replicas: 2}]}}"
ONE_STRATEGY = "flags: {plugin: {deviceListStrategy: %s}}"
NAME = "r-nvidia-device-plugin"
ONE_ON_FULL_NODES = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{
    "topologyKey": "nvidia.com/ndp.full", "labelSelector": {"matchLabels": {
        "app.kubernetes.io/instance": "r", "app.kubernetes.io/name": "nvidia-device-plugin"}}}]}}
ANY_NODE = yaml.safe_load(re.search(r"^```yaml\n(affinity:.*?)^```", (ROOT / "docs/reference/migration.md").read_text(),
                                    re.MULTILINE | re.DOTALL)[1])


def run_helm(tmp_path, values, *arguments, namespace="gpus"):
    file = tmp_path / "values.yaml"
    file.write_text(values if isinstance(values, str) else json.dumps(values))
    command = [HELM, "template", "nvidia-device-plugin", CHART, "--namespace", namespace, "-f", file, *arguments]
    return subprocess.run(command, capture_output=True, text=True)


def container(pod_spec, name):
    return next(each for each in pod_spec["containers"] if each["name"] == name)


def env(pod_spec, name="nvidia-device-plugin-ctr"):
    """Without those that the kubelet fills in."""
    return {each["name"]: each["value"] for each in container(pod_spec, name)["env"] if "value" in each}


def volumes(pod_spec, name):
    """A container's mounts, by mount path."""
    found = {each.pop("name"): each for each in copy.deepcopy(pod_spec["volumes"])}
    return {each["mountPath"]: found[each["name"]] for each in container(pod_spec, name)["volumeMounts"]}


def host_folders(pod_spec):
    return {each["hostPath"]["path"] for each in pod_spec["volumes"] if "hostPath" in each}


class Release:
    def __init__(self, values, *arguments, chart=CHART):
        command = [HELM, "template", "r", chart, "--namespace=gpus", "--kube-version=1.33.0", "-f", "-", *arguments]
        done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        self.objects = [each for each in yaml.load_all(done.stdout, yaml.CSafeLoader) if each]
        self.warnings = "\n".join(re.findall(r"^# WARNING (.*)", done.stdout, re.MULTILINE))
        self.daemonsets = self.specs("DaemonSet")

    def specs(self, kind):
        return {each["metadata"]["name"]: each["spec"] for each in self.objects if each["kind"] == kind}

    def pod(self, suffix=""):
        return self.daemonsets[NAME + suffix]["template"]["spec"]
