"""The values in docs/install.md do what the guide says."""

import yaml

from support import ROOT
from support.manual import blocks
from support.shipped.chart import NAME, Release, env

GUIDE = "docs/install.md"
WITH_OPERATOR = "--api-versions=nvidia.com/v1/ClusterPolicy"


def values(text):
    (block,) = [each for each in blocks(GUIDE) if text in each]
    return yaml.safe_load(block) | {"strictValues": True}


def test_beside_the_operator_partitioned_nodes_keep_their_devices():
    """The Operator's MIG manager partitions nodes for its own default, `single`. ndp's default is `none`."""
    release = Release(values("gpu.deploy.device-plugin"), WITH_OPERATOR)
    assert env(release.pod())["MIG_STRATEGY"] == "single"
    assert "driver upgrades" not in release.warnings
    assert "driver upgrades" in Release({}, WITH_OPERATOR).warnings


def test_an_older_operator_finds_the_pod_by_its_own_selector():
    own = {"app": "nvidia-device-plugin-daemonset"}
    usual = values("gpu.deploy.device-plugin")
    before, after = (Release(each, WITH_OPERATOR).daemonsets[NAME]
                     for each in (usual, usual | values("selectorLabelsOverride")))
    assert own.items() <= after["template"]["metadata"]["labels"].items()
    # The value changes the selector, which is immutable, so the guide must ask for it at the first installation.
    assert after["selector"] == {"matchLabels": own} != before["selector"]
    (advice,) = [line for line in (ROOT / GUIDE).read_text().splitlines() if "Operator before 26.7" in line]
    assert "in the Operator's namespace" in advice and "at the first installation" in advice


def test_the_values_for_production_restrict_the_port():
    given = values("networkPolicy")
    release = Release(given)
    (policy,) = release.specs("NetworkPolicy").values()
    assert [rule["from"] for rule in policy["ingress"]] == [given["networkPolicy"]["from"]]


def test_a_faster_rollout_still_starts_the_new_pod_first():
    strategy = Release(values("maxSurge")).daemonsets[NAME]["updateStrategy"]
    assert strategy["rollingUpdate"] == {"maxSurge": "10%", "maxUnavailable": 0}
