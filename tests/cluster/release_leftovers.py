"""What a shutdown and a change of the values leave behind, and how it goes away. `make older-test`."""

import contextlib
import re
import subprocess
import urllib.error

from support import ROOT
from support.api.fleet import kubectl
from support.cluster.agent import CONFIGS, choose
from support.cluster.cluster import NODE, OURS
from support.cluster.kubectl import until_printed
from support.cluster.rights import as_pod_of
from support.manual import blocks
from support.sim.node import eventually

OWN_PODS = "/api/v1/namespaces/kube-system/pods"
STATE, LISTED = "nvidia.com/mig.config.state", "nvidia.com/ndp.labels"


def failed_pods(cluster):
    return [pod["metadata"]["name"] for pod in cluster.plugin_pods(OURS) if pod["status"]["phase"] == "Failed"]


@contextlib.contextmanager
def shutting_down(cluster):
    """Yields a function that rejects the plugin's pods, as a kubelet does meanwhile, and counts all that it has."""
    rejected = set()

    def reject():
        for name in {pod["metadata"]["name"] for pod in cluster.plugin_pods(OURS)} - rejected:
            with contextlib.suppress(urllib.error.HTTPError):
                cluster.api("PATCH", f"{OWN_PODS}/{name}/status", {"status": {"phase": "Failed"}})
                rejected.add(name)
        return len(rejected)

    cluster.stop_kubelet()
    try:
        taint = {"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}
        cluster.api("PATCH", NODE, {"spec": {"taints": [taint]}})
        yield reject
    finally:
        cluster.api("PATCH", NODE, {"spec": {"taints": None}})
        cluster._start_own_kubelet()


def test_the_named_command_frees_a_rollout_of_failed_pods(cluster):
    cluster.deploy("install")
    cluster.rolled_out()
    with shutting_down(cluster) as reject:
        eventually(lambda: reject() and len(failed_pods(cluster)) >= 20, "failed pods pile up", 180)
    notes = cluster.deploy("upgrade", f"image.tag={cluster.version}-next")
    said = until_printed(cluster, "block its rollouts")
    (command,) = set(re.findall(r"kubectl .*status\.phase=Failed", said))
    (from_helm,) = set(re.findall(r"kubectl .*status\.phase=Failed", notes))
    assert any(name in said for name in failed_pods(cluster)) and any(name in notes for name in failed_pods(cluster))
    (from_guide,) = [each for each in blocks("docs/reboots.md") if "status.phase=Failed" in each]
    env = {"PATH": f"{kubectl().parent}:/bin", "HOME": str(cluster.dir), "KUBECONFIG": str(cluster.kubeconfig)}
    for each in from_helm, from_guide:
        shown = subprocess.run(["sh", "-ec", each.replace(" delete ", " get ")], env=env, text=True, check=True,
                               capture_output=True).stdout
        assert all(name in shown for name in failed_pods(cluster)) and "Running" not in shown
    subprocess.run(["sh", "-ec", command], env=env, check=True, timeout=180)
    cluster.rolled_out()
    assert "Failed pods" not in until_printed(cluster, "node")


def test_the_values_of_the_guide_prevent_them(cluster, tmp_path):
    guide = (ROOT / "docs/reboots.md").read_text().partition("## Failed ndp pods")[2]
    (values,) = re.findall(r"```yaml\n(.*?)```", guide, re.S)
    (tmp_path / "values.yaml").write_text(values)
    cluster.helm("install", OURS, str(ROOT / "deploy/chart"), "-f", str(tmp_path / "values.yaml"),
                 f"--set=nvidiaDriverRoot={cluster.root}")
    cluster.rolled_out()
    with shutting_down(cluster) as reject:
        eventually(lambda: reject() >= 4, "the controller replaces the pod again and again", 180)
        assert len(failed_pods(cluster)) <= 1
    cluster.rolled_out()


def test_the_agent_removes_its_label_of_a_feature_that_was_turned_off(cluster):
    def labels():
        return cluster.api("GET", NODE)["metadata"]["labels"]

    def patch(**metadata):
        return as_pod_of(cluster, OURS)("PATCH", NODE, {"metadata": metadata})

    cluster.label_node({"nvidia.com/mig.config": "all-disabled"})
    cluster.deploy("install", "migStrategy=mixed", "mig.fromLabel=true", configs=CONFIGS)
    eventually(lambda: labels()[STATE] == "success", "the layout is applied", 180)
    cluster.deploy("upgrade", "migStrategy=mixed", configs=CONFIGS)
    cluster.rolled_out()
    choose(cluster, "shared")
    eventually(lambda: labels()["nvidia.com/gpu.replicas"] == "4" and STATE not in labels(), "the labels follow")

    # That of NVIDIA's MIG manager is not its own.
    cluster.label_node({STATE: "success"})
    assert "only its own labels" in patch(labels={STATE: None})
    assert "list only its own labels" in patch(annotations={LISTED: STATE})
