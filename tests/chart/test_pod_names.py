"""The chart leaves it to the plugin whether the port has the names of pods, and warns if all pods can read them."""

import pytest

from support.shipped.chart import Release, env

POLICY = {"networkPolicy": {"enabled": True, "from": [{"podSelector": {}}]}}


def values(*files, **plugin):
    """The first file is the default."""
    return {"devicePlugin": plugin, "config": {"map": dict(zip(["default", "other"], files, strict=False))}}


@pytest.mark.parametrize(("given", "variable", "subject"), [
    (values(), None, None),
    (values(hidePodNames=True), "true", None),
    (values(hidePodNames=False), None, None),
    (values("web: {hidePodNames: true}", hidePodNames=False), None, None),
    (values(env={"HIDE_POD_NAMES": False}), "false", "devicePlugin.env.HIDE_POD_NAMES"),
    (values(hidePodNames=True, env={"HIDE_POD_NAMES": "0"}), "0", "devicePlugin.env.HIDE_POD_NAMES"),
    (values(hidePodNames=False, env={"HIDE_POD_NAMES": "false"}) | POLICY, "false", None),
    (values("version: v1", "web: {hidePodNames: false}"), None, "web.hidePodNames"),
    (values("web: {hidePodNames: false}", hidePodNames=True), "true", None),
    (values(dcgmMetrics=True), None, "dcgmMetrics"),
    (values(dcgmMetrics=True, hidePodNames=False), None, "dcgmMetrics"),
    (values("web: {dcgmMetrics: true}"), None, "dcgmMetrics"),
    (values("web: {dcgmMetrics: true}", env={"DCGM_METRICS": "false"}), None, None),
    (values(dcgmMetrics=True) | POLICY, None, None),
    (values(dcgmMetrics=True, hidePodNames=True), "true", None),
    (values("web: {hidePodNames: true}", dcgmMetrics=True), None, None),
])
def test_the_variable_and_the_warning(given, variable, subject):
    release = Release(given)
    assert env(release.pod()).get("HIDE_POD_NAMES") == variable
    assert [line.split(":")[0] for line in release.warnings.splitlines() if "the names of" in line] == (
        [subject] if subject else [])
