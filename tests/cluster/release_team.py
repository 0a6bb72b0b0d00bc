"""A team that has migrated from NVIDIA's chart follows the manual as it is printed."""

import json
import re
import subprocess

import pytest
import yaml

from support import ROOT
from support.api.nvidia_shapes import daemonset, recipe
from support.cluster.admin import Admin, admin
from support.cluster.cluster import DAEMONSETS, OURS, PODS
from support.cluster.monitors import changeable, monitor_spec, remove_monitors
from support.cluster.nvidias import CONFIGS, chart_like_nvidias
from support.cluster.pods import uuids_in
from support.cluster.rights import as_pod_of
from support.cluster.values_file import ValuesFile
from support.cluster.workloads import Deployment, break_gpu_of, deployment_controllers, eviction_events
from support.manual import samples, shows
from support.sim.node import GPU, eventually

__all__ = ["admin", "changeable"]

RELEASE = "nvdp"
PLUGIN = f"{RELEASE}-{OURS}"
EXPORTER = "dcgm-exporter"
# The only file has the name that NVIDIA's README uses. With its time-slicing, the 16 GPUs have 32 shares.
FILES, SHARES = {"config": CONFIGS["slices"]}, 32


class Colleague(Admin):
    """Has a fresh clone, and nothing that the installer has built or written."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder = cluster, folder
        subprocess.run(["git", "clone", "--quiet", ROOT, folder], check=True)
        assert not (folder / "build").exists()


def with_our_names(commands):
    """As the manual says to replace the names of the release and its DaemonSet."""
    return re.sub(rf"(daemonset/)?{OURS}", lambda found: f"daemonset/{PLUGIN}" if found[1] else RELEASE, commands)


def follow(person, text):
    return person.run(with_our_names(recipe("install.md", text)))


def apply_values(person):
    """Validates and applies them, as "Your values file" says. Returns Helm's output."""
    follow(person, "config diff")
    said = follow(person, "-f build/image.yaml\nkubectl")
    person.cluster.rolled_out(PLUGIN, SHARES)
    return said


def section(page, heading):
    """Its text, and its blocks of YAML."""
    (text,) = re.findall(rf"^#+ {heading}\n(.*?)(?=^## |\Z)", (ROOT / "docs" / page).read_text(), re.M | re.S)
    return text, [yaml.safe_load(each) for each in re.findall(r"^```yaml\n(.*?)^```$", text, re.M | re.S)]


def images(cluster):
    (pod,) = cluster.plugin_pods(PLUGIN)
    return {each["image"] for each in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]}


def evicting(cluster):
    """The environment variables of ndp's pod that enable evictions."""
    (pod,) = cluster.plugin_pods(PLUGIN)
    return {variable["name"] for each in pod["spec"]["containers"] for variable in each["env"]
            if variable["name"].endswith("EVICT") and variable["value"] == "true"}


@pytest.fixture
def installer(cluster, admin):
    """Has migrated NVIDIA's chart, to an image whose tag is not the chart's default."""
    repository, tag = "localhost/k8s-device-plugin", "v0.20.0"
    cluster.ctr("images", "tag", "--force", cluster.image, f"{repository}:{tag}")
    admin.undo.callback(cluster.ctr, "images", "remove", f"{repository}:{tag}")
    old = {"image": {"repository": repository, "tag": tag}, "config": {"map": FILES}}
    (admin.folder / "old.yaml").write_text(json.dumps(old))
    admin.run(f"helm install {RELEASE} {chart_like_nvidias(admin.folder / 'old', FILES, '')} -n NAMESPACE -f old.yaml")
    cluster.rolled_out(PLUGIN, SHARES)

    # As `make push` writes it.
    pushed = {"image": {"repository": "localhost/ndp", "tag": f"{cluster.version}-next"}}
    (admin.folder / "build/image.yaml").write_text(json.dumps(pushed))
    said = admin.run("\n".join(admin.plan()))
    cluster.rolled_out(PLUGIN, SHARES)
    assert images(cluster) == {f"{cluster.image}-next"}
    assert "forbids GPU resets" in (admin.folder / "ndp-values.yaml").read_text()
    assert "With these values, ndp cannot reset a broken GPU" in said
    return admin


def until_deletion_says(cluster, text):
    """The agent asks to delete a pod that does not exist, so only its permission decides the answer."""
    agent = as_pod_of(cluster, PLUGIN)
    eventually(lambda: text in agent("DELETE", f"{PODS}/any"), f"the agent's deletion gets: {text}", pause=0.1)


def test_a_colleague_with_a_fresh_clone_stops_evictions(cluster, installer, tmp_path_factory):
    _, (enable,) = section("evict.md", "Enable eviction")
    ValuesFile(installer.folder).add(enable)
    assert "has no deployed releases" in installer.run(recipe("install.md", "-f build/image.yaml\nkubectl"), ok=False)
    apply_values(installer)
    until_deletion_says(cluster, "not found")
    assert evicting(cluster) == {"EVICT", "NDP_DRA_EVICT"}

    with cluster.untouched(cluster.pod("runs", {GPU: 1}).running()):
        colleague = Colleague(cluster, tmp_path_factory.mktemp("colleague"))
        text, (stop,) = section("evict.md", "Stop all automatic actions")
        assert re.search(r"^1\. .*\(install\.md#recover-the-file-from-the-cluster\)", text, re.M)
        found = colleague.run(recipe("install.md", "helm list"))
        assert re.search(rf"^{RELEASE}\s+kube-system\s.*\sdeployed\s+ndp-{cluster.version}\s", found, re.M)
        assert re.search(rf"^kube-system +{PLUGIN} ", found, re.M)
        (commit,) = re.findall(r"\b[0-9a-f]{10,}\b", follow(colleague, "-- ndp --version"))
        colleague.run(recipe("install.md", "git checkout").replace("COMMIT", commit))
        follow(colleague, "helm get values")
        ValuesFile(colleague.folder).add(stop)
        assert "image.tag" not in apply_values(colleague)

    until_deletion_says(cluster, "is forbidden: User")
    assert not evicting(cluster)
    assert cluster.helm("list", "--short").split() == [RELEASE]
    assert cluster.names("/apis/apps/v1/daemonsets") == {PLUGIN}
    assert images(cluster) == {f"{cluster.image}-next"}


def exporter_pod(cluster, old=None):
    """Waits until a pod other than `old` has the GPUs open, and returns its UID."""

    def new():
        uids = [pod["metadata"]["uid"] for pod in cluster.plugin_pods(EXPORTER)]
        return len(uids) == 1 and uids[0] != old and uids[0]

    uid = eventually(new, "the exporter has a new pod", 180, 0.1)
    cluster.until_logged(EXPORTER, "main", "holding")
    return uid


@pytest.fixture
def exporter(changeable, installer):
    """The UID of the pod of a stand-in for dcgm-exporter, which knows nothing of ndp."""
    changeable.api("POST", DAEMONSETS, daemonset(EXPORTER, {"app": EXPORTER}, monitor_spec(changeable, EXPORTER)))
    installer.undo.callback(changeable.sim, "boot")
    yield exporter_pod(changeable)
    remove_monitors(changeable)


def test_reset_automatically_is_enough_for_a_migrant_with_an_exporter(cluster, installer, exporter):
    text, (allow, pause, affinity, auto_reset, evict) = section("repair.md", "Reset automatically")
    values = ValuesFile(installer.folder)
    # What only this test needs: young pods, and the simulator's roots.
    values.add({"agent": {"evictMinAge": "0s"}, "nvidiaDriverRoot": f"{cluster.dir}/root",
                "devicePlugin": {"env": {"HOST_ROOT": "/driver-root"}}})

    for key in re.findall(r"Remove `(\w+)` from your values", text):
        values.take_out({key: None})
    values.add(allow)
    values.add(pause)
    cluster.api("PATCH", f"{DAEMONSETS}/{EXPORTER}", {"spec": {"template": {"spec": affinity}}})
    exporter = exporter_pod(cluster, exporter)
    assert "cannot reset" not in apply_values(installer)
    ((reset, shown),) = [each for each in samples("docs/repair.md") if each[0].endswith(" reset 0")]
    assert shows(shown, installer.run(reset.replace("NODE", "node")))
    exporter = exporter_pod(cluster, exporter)

    assert "add only the last two lines to each existing file" in text
    lines = "".join(auto_reset["config"]["map"]["default"].splitlines(keepends=True)[-2:])
    values.add({"config": {"map": {name: file + lines for name, file in values.read()["config"]["map"].items()}}})
    values.add(evict)
    apply_values(installer)

    with deployment_controllers(cluster):
        serve = Deployment(cluster, "serve")
        old, other = serve.serving(), cluster.pod("other", {GPU: 1}).running()
        with cluster.untouched(other):
            gpu = break_gpu_of(cluster, old)
            eventually(lambda: cluster.offered_gpus() == SHARES - 2, "the GPU takes no new pods", 180, 0.1)
            new = serve.serving(after=old)
            old.gone()
            assert eviction_events(cluster, old) == {"GpuEviction": 1}
            exporter_pod(cluster, exporter)
            eventually(lambda: cluster.offered_gpus() == SHARES, "the GPU is allocatable again", 180, 0.1)
            assert "16 GPUs, 16 healthy" in installer.run("kubectl ndp node node status")
            assert gpu in uuids_in(cluster, cluster.pod("rest", {GPU: SHARES - 2}).running()) | uuids_in(cluster, new)
        serve.remove()
