"""The node's two conditions, with a real kubelet, API server and the chart's policy."""

import re
import subprocess

import pytest
from cluster import NODE
from realnode import ROOT
from simnode import LIMIT_S, eventually

KUBECTL = ROOT / "build/e2e/new/kubectl"
pytestmark = pytest.mark.skipif(not KUBECTL.exists(), reason="needs micromamba, for a kubectl with --subresource")

REPAIR = "AcceleratedHardwareReady"
VALUES = ["devicePlugin.env.HOST_ROOT=/driver-root", "agent.nodeCondition=true", f"agent.repairCondition={REPAIR}"]


def verdicts(cluster):
    found = {each["type"]: each for each in cluster.api("GET", NODE)["status"]["conditions"]}
    return [f"{found[kind]['status']} {found[kind]['reason']}" for kind in ("GPUHealthy", REPAIR) if kind in found]


def until(cluster, *wanted):
    eventually(lambda: verdicts(cluster) == list(wanted), f"the conditions are {wanted}", 180, pause=0.1)


def uninstall(cluster):
    """With the step of the manual."""
    cluster.clean()
    (recipe,) = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/replace.md").read_text(), re.DOTALL)
    subprocess.run(["bash", "-ec", recipe], check=True, timeout=LIMIT_S, env={
        "PATH": f"{KUBECTL.parent}:/usr/bin:/bin", "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)})
    assert verdicts(cluster) == []
    assert "Ready" in [each["type"] for each in cluster.api("GET", NODE)["status"]["conditions"]]


def test_a_fence_a_lost_gpu_and_uninstalling(cluster):
    cluster.deploy("install", *VALUES)
    cluster.rolled_out()
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    cluster.ndp("health", "fence", "0", "--reason=benchmark", "--for=2h")
    until(cluster, "False Fenced", "True NoRepairNeeded")
    try:
        cluster.xid(1, 79)
        until(cluster, "False Xid79", "False Xid79")
        cluster.ndp("health", "unfence", "0")  # it would outlast this test
        uninstall(cluster)
    finally:
        cluster.sim("boot")


def test_a_driver_that_fails_at_boot_and_on_a_new_node(cluster):
    cluster.deploy("install", *VALUES, "agent.repairDriverWait=1s")
    cluster.rolled_out()
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    try:
        with cluster.powered_off():
            cluster.sim("driver", "gone")
        until(cluster, "False DriverUnavailable", "False DriverUnavailable")
        for fails in "true", "false":
            uninstall(cluster)
            cluster.deploy("install", *VALUES, f"failOnInitError={fails}")
            first = eventually(lambda: verdicts(cluster), "the node has a condition", 180, pause=0.1)
            assert not any(each.startswith("True") for each in first)
            until(cluster, "False DriverUnavailable", "Unknown DriverUnavailable")
    finally:
        cluster.sim("driver", "back")
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    uninstall(cluster)
