"""The node's two conditions and the selftest's recording, with a real kubelet, API server and the chart's policy."""

import itertools
import json
import re
import subprocess
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

from support import ROOT
from support.api.fleet import kubectl
from support.cluster.admin import Reader
from support.cluster.cluster import NODE, OURS
from support.cluster.rights import as_pod_of
from support.cluster.workloads import broken_gpu
from support.manual import example
from support.sim.node import BIN, eventually

MANUAL = (ROOT / "docs/replace.md").read_text()
SHOW, REMOVE = re.findall(r"```sh\n(.*?)```", MANUAL, re.DOTALL)
AGENT = example("node-repair/values.yaml")[0]["agent"]
REPAIR = AGENT["repairCondition"]
VALUES = ["devicePlugin.env.HOST_ROOT=/driver-root", *(f"agent.{key}={value}" for key, value in AGENT.items())]
STRATEGIC = {"Content-Type": "application/strategic-merge-patch+json"}
UPGRADE = "nvidia.com/gpu-driver-upgrade-state"


def run(cluster, command):
    path = f"{ROOT / 'build/e2e/new'}:{kubectl().parent}:{BIN.resolve()}:/usr/bin:/bin"
    done = subprocess.run(["bash", "-ec", command], cwd=cluster.dir, capture_output=True, text=True, timeout=600,
                          env={"PATH": path, "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)},
                          check=False)
    assert done.returncode == 0, done.stderr
    return done


def conditions(cluster):
    found = {each["type"]: each for each in cluster.api("GET", NODE)["status"]["conditions"]}
    return [found[kind] for kind in ("GPUHealthy", REPAIR) if kind in found]


def verdicts(cluster):
    return [f"{each['status']} {each['reason']}" for each in conditions(cluster)]


def until(cluster, *wanted):
    eventually(lambda: verdicts(cluster) == list(wanted), f"the conditions are {wanted}", 180, pause=0.1)


def until_as_in_the_manual(cluster, *wanted):
    until(cluster, *wanted)
    assert f"```text\n{run(cluster, SHOW).stdout}```" in MANUAL


def uninstall(cluster):
    """With the step of the manual."""
    cluster.clean()
    if "--subresource" in run(cluster, "kubectl patch --help").stdout:
        run(cluster, REMOVE)
    else:
        warnings.warn("kubectl is older than 1.24, so the patch of docs/replace.md is sent without it", stacklevel=1)
        for kind in "GPUHealthy", REPAIR:
            patch = re.search(r"-p '(.*)'", REMOVE)[1].replace("'$type'", kind)
            cluster.api("PATCH", f"{NODE}/status", json.loads(patch), headers=STRATEGIC)
    assert verdicts(cluster) == []
    assert "Ready" in [each["type"] for each in cluster.api("GET", NODE)["status"]["conditions"]]


def test_a_fence_a_lost_gpu_and_uninstalling(cluster, tmp_path):
    cluster.deploy("install", VALUES[0])
    cluster.rolled_out()
    Reader(cluster, tmp_path).follow("node-repair/values.yaml", "docs/replace.md")
    cluster.rolled_out()
    until_as_in_the_manual(cluster, "True NoFaults", "True NoRepairNeeded")
    agent = as_pod_of(cluster, OURS)
    for kind, answer in (REPAIR, "allowed"), ("KernelReady", "only the condition"), ("Ready", "only the condition"):
        change = {"status": {"conditions": [{"type": kind, "status": "False"}]}}
        assert answer in agent("PATCH", f"{NODE}/status", change, STRATEGIC), kind

    at_rest = conditions(cluster)[1]
    cluster.ndp("health", "fence", "0", "--reason=benchmark", "--for=2h")
    until_as_in_the_manual(cluster, "False Fenced", "True NoRepairNeeded")
    assert conditions(cluster)[1] == at_rest
    try:
        cluster.xid(1, 79)
        until_as_in_the_manual(cluster, "False Xid79", "False Xid79")
        assert "GPU 1: XID 79" in conditions(cluster)[0]["message"]
        cluster.ndp("health", "unfence", "0")  # it would outlast this test
        uninstall(cluster)
    finally:
        cluster.sim("boot")


def test_a_node_whose_status_changes_every_second_gets_its_conditions(cluster):
    """Each change makes a write of the agent conflict, if it comes after the agent has read the Node."""
    def set_condition(**fields):
        cluster.api("PATCH", f"{NODE}/status", {"status": {"conditions": [{"type": "Busy", **fields}]}},
                    headers=STRATEGIC)

    def keep_changing():
        for count in itertools.count():
            set_condition(status="True", message=str(count))
            if done.wait(1):
                return set_condition(**{"$patch": "delete"})

    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        changes = pool.submit(keep_changing)
        try:
            cluster.deploy("install", *VALUES)
            cluster.rolled_out()
            until(cluster, "True NoFaults", "True NoRepairNeeded")
            for _ in range(2):
                with broken_gpu(cluster, cluster.gpus()[0]["uuid"]):
                    until(cluster, "False Xid48", "False Xid48")
                until(cluster, "True NoFaults", "True NoRepairNeeded")
        finally:
            done.set()
        changes.result()
    uninstall(cluster)


def test_a_driver_that_is_upgraded_fails_at_boot_and_is_missing_on_a_new_node(cluster):
    cluster.deploy("install", *VALUES, "agent.repairDriverWait=0s")
    cluster.rolled_out()
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    try:
        # The containers end, but the node does not boot.
        with cluster.powered_off():
            cluster.sim("driver", "gone")
        until(cluster, "False DriverUnavailable", "Unknown DriverUnavailable")
        with cluster.powered_off():
            cluster.sim("boot")
        until(cluster, "False DriverUnavailable", "False DriverUnavailable")
        eventually(lambda: "the driver cannot be reached" in cluster.warnings(), "the node has an event")
        cluster.label_node({UPGRADE: "pod-restart-required"})
        until(cluster, "False DriverUnavailable", "Unknown DriverUpgrade")
        cluster.label_node({UPGRADE: None})

        for fails in "true", "false":
            uninstall(cluster)
            cluster.deploy("install", *VALUES, f"failOnInitError={fails}")
            first = eventually(lambda: verdicts(cluster), "the node has a condition", 180, pause=0.1)
            assert not any(each.startswith("True") for each in first)
            until(cluster, "False DriverUnavailable", "Unknown DriverUnavailable")
    finally:
        cluster.label_node({UPGRADE: None})
        cluster.sim("driver", "back")
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    uninstall(cluster)


def test_false_for_a_missing_gpu_outlasts_reboots_with_a_late_driver(cluster):
    def reboot_without_driver(*while_off):
        with cluster.powered_off():
            for command in "boot", *while_off, "driver gone":
                cluster.sim(command)
        until(cluster, "False DriverUnavailable", "False DriverUnavailable")

    remove, add = (f"gpu --gpu {cluster.gpus()[-1]['uuid']} --{change}" for change in ("remove", "add"))
    cluster.deploy("install", *VALUES)
    cluster.rolled_out()
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    eventually((cluster.kubelet_dir / ".ndp-gpus").exists, "the GPUs are stored")
    try:
        with cluster.powered_off():
            cluster.sim("boot")
            cluster.sim(remove)
        until(cluster, "False GpuMissing", "False GpuMissing")
        # Any other status in between would change this time.
        since = conditions(cluster)[1]["lastTransitionTime"]

        reboot_without_driver()
        cluster.sim("driver back")
        until(cluster, "False GpuMissing", "False GpuMissing")
        reboot_without_driver(add)
        assert conditions(cluster)[1]["lastTransitionTime"] == since
    finally:
        cluster.sim(add, ok=False)
        cluster.sim("driver back", ok=False)
    until(cluster, "True NoFaults", "True NoRepairNeeded")
    cluster.rolled_out()
    uninstall(cluster)


def test_the_command_of_the_manual_gets_a_recording_out_of_the_pod(cluster):
    manual = (ROOT / "docs/dev/internals.md").read_text()
    (record,) = re.findall(r"^kubectl .* --record - .*$", manual, re.MULTILINE)
    (replay,) = re.findall(r"^ndp-sim up --replay .*$", manual, re.MULTILINE)
    cluster.deploy("install", VALUES[0])
    cluster.rolled_out()
    (pod,) = cluster.plugin_pods(OURS)
    said = run(cluster, record.replace("NODE", "node")).stderr
    assert "selftest passed" in said and said.count("the CUDA test passed") == 16, said
    text = (cluster.dir / "gpus.jsonl").read_text()
    assert json.loads(text.splitlines()[-1])["exitStatus"] == 0
    assert not [each for each in [pod["metadata"]["name"], *(gpu["uuid"] for gpu in cluster.gpus())] if each in text]
    run(cluster, replay.replace("/tmp/node", "replayed"))
    shown = run(cluster, "DRIVER_ROOT_CTR_PATH=$PWD/replayed/root HOST_ROOT=$PWD/replayed/root ndp inventory").stdout
    assert all(gpu["pci"] in shown for gpu in cluster.gpus()), shown
