"""From NVIDIA's DRA driver to ndp and back, under running pods, by the steps of `kubectl ndp migrate`.

OTHER names NVIDIA's gpu-kubelet-plugin, and OTHER_CHART the directory of its chart, to use them instead of stand-ins.
"""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import threading

import pytest
import yaml

from support import ROOT
from support.api.nvidia_shapes import DRA_CHART, DRA_DRIVER, dra_driver
from support.cluster.admin import admin
from support.cluster.cluster import OURS, QUOTAS
from support.cluster.dra import CLAIMS, DRA, SLICES, allocated, make_claim, pod_with, remove_pods
from support.cluster.pods import uuids_in
from support.cluster.quotas import exceeds_quota, set_quota, start_counting
from support.containers import image
from support.containers.node import KUBELET_ROOT, PROGRAMS
from support.manual import install_command
from support.sim.dra import CLUSTER
from support.sim.node import BIN, GPU, eventually

__all__ = ["admin"]

OTHER, OTHER_CHART = os.environ.get("OTHER", ""), os.environ.get("OTHER_CHART", "")
CLASSES = f"{DRA}/deviceclasses"
STATE = KUBELET_ROOT / "plugins/gpu.nvidia.com"
NEW_KUBECTL = ROOT / "build/e2e/new/kubectl"
REGISTRATION = KUBELET_ROOT / "plugins_registry/gpu.nvidia.com-reg.sock"


def write_chart(folder):
    def objects(gpus):
        made = [{"apiVersion": "apps/v1", "kind": "DaemonSet"} | dra_driver(
            image.NAME, gpus, NVIDIA_DRIVER_ROOT="{{ .Values.nvidiaDriverRoot }}")]
        for kind in ["gpu", "mig", "vfio.gpu"] if gpus else []:
            selects = f"device.attributes['gpu.nvidia.com'].type == '{kind.split('.')[0]}'"
            made.append({"apiVersion": "resource.k8s.io/v1", "kind": "DeviceClass",
                         "metadata": {"name": f"{kind}.nvidia.com"},
                         "spec": {"selectors": [{"cel": {"expression": selects}}]}
                         | ({"extendedResourceName": GPU} if kind == "gpu" else {})})
        return "\n---\n".join(json.dumps(each) for each in made)

    (folder / "templates").mkdir(parents=True)
    (folder / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": DRA_CHART, "version": "0.5.0"}))
    (folder / "values.yaml").write_text(json.dumps({"resources": {"gpus": {"enabled": True}}}))
    (folder / "templates/all.yaml").write_text("\n".join(
        ["{{ if .Values.resources.gpus.enabled }}", objects(True), "{{ else }}", objects(False), "{{ end }}"]))
    return folder


class OtherDriver(threading.Thread):
    """Runs the driver on the node while a pod has its container.

    The stand-in is ndp with directories of its own, and this class as its agent. The kubelet finds it under the name of
    NVIDIA's socket. It leaves what NVIDIA's driver does: slices, CDI files, and the hook program that they name.
    """

    def __init__(self, cluster):
        super().__init__()
        self.cluster, self.dir = cluster, cluster.dir / "other"
        self.process = None
        self.ends = threading.Event()
        self.published = False

    def run(self):
        while not self.ends.wait(0.2):
            with contextlib.suppress(OSError):
                self.follow(any(container["name"] == "gpus" and "deletionTimestamp" not in pod["metadata"]
                                for pod in self.cluster.plugin_pods(DRA_DRIVER)
                                for container in pod["spec"]["containers"]))
        self.follow(False)

    def follow(self, wanted):
        if wanted and self.process is None:
            self.spawn()
        elif wanted and not OTHER:
            self.act_as_agent()
        elif not wanted and self.process is not None:
            REGISTRATION.unlink(missing_ok=True)
            self.process.terminate()
            self.process.wait()
            self.process, self.published = None, False

    def spawn(self):
        shutil.rmtree(self.dir, ignore_errors=True)
        for folder in STATE, self.dir / "plugins_registry", self.dir / "device-plugins", self.dir / "agent":
            folder.mkdir(parents=True, exist_ok=True)
        root, hook = self.cluster.dir / "root", STATE / "nvidia-cdi-hook"
        if not hook.exists():
            shutil.copy(PROGRAMS / hook.name, hook)
        self.tell("cluster", CLUSTER | {"nodeName": "node"})
        stand_in = [BIN / "ndp", "device-plugin", "--api=dra", f"--agent-dir={self.dir}/agent",
                    f"--kubelet-socket={self.dir}/device-plugins/kubelet.sock"]
        env = {"NVIDIA_DRIVER_ROOT": root, "DRIVER_ROOT_CTR_PATH": root, "HOST_ROOT": root, "NODE_NAME": "node",
               "NVIDIA_CDI_HOOK_PATH": hook, "KUBECONFIG": self.cluster.kubeconfig, "IMAGE_NAME": "unused",
               "CDI_ROOT": "/var/run/cdi"}
        with (self.cluster.dir / "other-driver.log").open("a") as log:
            self.process = subprocess.Popen([OTHER] if OTHER else stand_in, env=env, stdout=log, stderr=log)

    def tell(self, name, content):
        new = self.dir / "agent/.new"
        new.write_text(json.dumps({"version": 1} | content))
        new.rename(new.with_name(f"dra-{name}.json"))

    def act_as_agent(self):
        for socket in self.dir.glob("plugins_registry/*.sock"):
            if not REGISTRATION.is_symlink():
                REGISTRATION.symlink_to(socket)
        devices = json.loads((self.dir / "agent/dra-slices.json").read_text()).get("devices")
        if devices and not self.published:
            for device in devices:
                device["attributes"].pop("resourceName")
            self.cluster.api("POST", SLICES, {"metadata": {"generateName": "00000-gpu.nvidia.com-node-"}, "spec": {
                "driver": "gpu.nvidia.com", "nodeName": "node", "devices": devices,
                "pool": {"name": "node", "generation": 7, "resourceSliceCount": 1}}})
            self.published = True
        asked = json.loads((self.dir / "agent/dra-asked.json").read_text()).get("claims", [])
        self.tell("answers", {"answers": [
            {"request": each["request"], "uid": each["uid"],
             "results": claim["status"]["allocation"]["devices"]["results"]}
            for claim in self.cluster.list(CLAIMS) for each in asked
            if claim["metadata"]["uid"] == each["uid"] and "allocation" in claim["status"]]})


@pytest.fixture
def other(admin):
    cluster = admin.cluster
    driver = OtherDriver(cluster)
    driver.chart = OTHER_CHART or write_chart(admin.folder / "old")
    driver.start()
    repository, _, tag = image.NAME.rpartition(":")
    try:
        admin.run(f"helm install nvidia {driver.chart} -n NAMESPACE --set gpuResourcesEnabledOverride=true "
                  f"--set nvidiaDriverRoot={cluster.dir}/root,image.repository={repository},image.tag={tag}")
        eventually(lambda: cluster.list(SLICES), "the other driver has published its GPUs", 180)
        yield driver
        remove_pods(cluster)
    finally:
        driver.ends.set()
        driver.join()
        cluster.api("DELETE", SLICES)
        for path in pathlib.Path(KUBELET_ROOT, "device-plugins").glob(".ndp-claims*"):
            path.unlink()
    cluster.clean()
    cluster.reset_node()


def install_beside(admin, install, check):
    values = admin.folder / "ndp-values.yaml"
    printed = yaml.safe_load(values.read_text())
    # The boot id and the minors of MIG devices are only in the simulated /proc.
    values.write_text(json.dumps(printed | {"devicePlugin": {"env": {"HOST_ROOT": "/driver-root"}}}))
    admin.run(install)
    admin.run(f"until {check}; do sleep 1; done")


def take_over(admin, other):
    """Returns the commands of the way back."""
    cluster = admin.cluster
    install, switch, look, *way_back = [each.replace("NVIDIAS_CHART", str(other.chart))
                                        for each in admin.plan() + admin.rollback]
    assert "on 0 of 1 nodes" in admin.run(switch, ok=False)  # out of order, it changes nothing
    install_beside(admin, install, check=switch.split(" && ")[0])
    assert other.process is not None and "gpu.ndp.nvidia.com" not in cluster.names(CLASSES)
    admin.run(f"{switch}\n{look}")
    eventually(lambda: cluster.names(SLICES) == {"node-gpu.nvidia.com-00"}, "only ndp's slice is left", 180)
    return way_back


@contextlib.contextmanager
def quota_of_two(cluster):
    set_quota(cluster, {f"requests.{GPU}": "2"})
    try:
        yield
    finally:
        cluster.api("DELETE", QUOTAS)


def check_the_printed_lines_close_the_gaps(cluster, problem):
    assert "namespaces: default." in problem
    lines = problem.partition("their ResourceQuota: ")[2]
    classes = ["gpu.ndp.nvidia.com", "gpu-memory.ndp.nvidia.com"]
    eventually(lambda: exceeds_quota(cluster, count=3), "the quota counts")
    assert not any(exceeds_quota(cluster, deviceClassName=name, count=3) for name in classes)
    cluster.api("PATCH", f"{QUOTAS}/gpus", {"spec": {"hard": yaml.safe_load(lines.removesuffix("."))}})
    start_counting(cluster)
    eventually(lambda: all(exceeds_quota(cluster, deviceClassName=name) for name in classes), "the new lines count")


def test_the_first_installation_is_refused_beside_the_driver(cluster, admin, other):
    said = admin.run(f"touch ndp-values.yaml; {install_command()}", ok=False)
    assert "a DRA driver already publishes the GPUs of 1 node(s): node." in said
    assert cluster.helm("list", "--short").split() == ["nvidia"]


def test_pods_keep_their_gpus_when_ndp_takes_over_and_gives_back(cluster, admin, other):
    make_claim(cluster, "claim")
    stays, ends = pod_with(cluster, "claim"), cluster.pod("plain", {GPU: 2})
    held = [uuids_in(cluster, pod.running()) for pod in [stays, ends]]
    with quota_of_two(cluster):
        (problem,) = json.loads(admin.run("kubectl ndp migrate -o json 2>/dev/null", ok=False))["problems"]
    with cluster.untouched(stays, ends):
        way_back = take_over(admin, other)
    with quota_of_two(cluster):
        check_the_printed_lines_close_the_gaps(cluster, problem)
    assert held == [allocated(cluster, pod) for pod in [stays, ends]]
    assert {each["metadata"]["annotations"]["meta.helm.sh/release-name"] for each in cluster.list(CLASSES)
            if "compute-domain" not in each["metadata"]["name"]} == {OURS}
    eventually(lambda: [each["name"] for pod in cluster.plugin_pods(DRA_DRIVER) for each in pod["spec"]["containers"]]
               == ["compute-domains"], "ComputeDomains go on", 180)

    cluster.kill(stays)
    stays.restarted(1)
    assert uuids_in(cluster, stays) == held[0]
    ends.remove()
    rest = cluster.pod("rest", {GPU: 15}).running()
    assert len(uuids_in(cluster, rest) - held[0]) == 15

    with cluster.untouched(stays, rest):
        (STATE / "checkpoint.json").unlink(missing_ok=True)
        admin.run("\n".join(way_back))
        eventually(lambda: other.process and REGISTRATION.exists(), "the other driver is back", 180)
    rest.remove()
    assert cluster.names(CLASSES) >= {"gpu.nvidia.com", "mig.nvidia.com"}


@pytest.mark.skipif(not NEW_KUBECTL.exists(), reason="Debian's kubectl cannot wait for an object that is already gone")
def test_the_classes_wait_until_the_change_in_git_is_applied(cluster, admin, other):
    admin.run(f"kubectl -n NAMESPACE label daemonset {DRA_DRIVER} helm.toolkit.fluxcd.io/name=nvidia")
    install, check, finish, *_ = admin.plan()
    install_beside(admin, install, check)
    finish = f"PATH='{NEW_KUBECTL.parent}':$PATH\n{finish}"
    admin.run(finish.replace("--timeout=30m", "--timeout=1s"), ok=False)
    assert "gpu.ndp.nvidia.com" not in cluster.names(CLASSES)

    # As Flux would.
    admin.run(f"helm upgrade nvidia {other.chart} -n NAMESPACE --reuse-values --set resources.gpus.enabled=false")
    admin.run(finish)
    eventually(lambda: cluster.names(SLICES) == {"node-gpu.nvidia.com-00"}, "only ndp's slice is left", 180)
    make_claim(cluster, "claim")
    assert len(uuids_in(cluster, pod_with(cluster, "claim").running())) == 1
