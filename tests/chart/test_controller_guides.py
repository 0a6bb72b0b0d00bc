"""The values that the manual gives to users of medik8s and Flux."""

import re

import pytest
import yaml

from support import ROOT
from support.manual import blocks, example
from support.shipped.chart import MPS, NVIDIA_VALUES, Release, run_helm
from support.shipped.dist import VERSION


def printed(page, text):
    (block,) = [each for each in blocks(page) if text in each]
    return list(yaml.safe_load_all(block))


def test_with_the_values_for_medik8s_all_pods_tolerate_its_taints_and_ndp_waits_for_the_operator():
    values = {"tolerations": yaml.safe_load(NVIDIA_VALUES)["tolerations"], "strictValues": True,
              "config": {"map": {"default": f"version: v1\n{MPS}"}}} | example("node-repair/values.yaml")[0]
    values |= printed("docs/replace.md", "tolerations:")[0]
    release = Release(values)
    assert len(release.daemonsets) == 2  # with that of MPS
    for daemonset in release.daemonsets.values():
        assert {"operator": "Exists"} in daemonset["template"]["spec"]["tolerations"]
    waiting = Release(values | printed("docs/replace.md", "waitForOperator")[0])
    assert len(waiting.pod()["initContainers"]) == len(release.pod()["initContainers"]) + 1


def test_the_helm_release_installs_this_version_without_a_wait_and_refuses_a_mistyped_key(tmp_path):
    source, release = printed("docs/reference/install.md", "kind: HelmRelease")
    spec = release["spec"]
    assert spec["chartRef"] == {"kind": source["kind"], "name": source["metadata"]["name"]}
    assert release["metadata"]["namespace"] == source["metadata"]["namespace"]
    assert source["spec"]["ref"] == {"tag": VERSION}
    assert spec["install"]["disableWait"] and spec["upgrade"]["disableWait"] and "test" not in spec

    images = {each["image"] for each in Release(spec["values"]).pod()["containers"]}
    assert images == {f"registry.example/team/ndp:{VERSION}"}
    mistyped = run_helm(tmp_path, spec["values"] | {"agent": {"pauseMonitor": True}})
    assert mistyped.returncode != 0 and "pauseMonitor" in mistyped.stderr


@pytest.mark.parametrize(("page", "heading"), [
    ("evict", "Stop all automatic actions"), ("observe", "Switch one canary node"),
    ("observe", "Upgrade NVIDIA's Helm release")])
def test_a_procedure_that_runs_helm_addresses_flux_and_argo_cd_before_its_first_step(page, heading):
    text = (ROOT / f"docs/{page}.md").read_text()
    assert "Flux or Argo CD" in re.search(rf"^#+ {heading}\n(.*?)^1\. ", text, re.MULTILINE | re.DOTALL)[1]
