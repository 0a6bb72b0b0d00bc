"""Common uses of the chart and the image, on a cluster."""

import pathlib
import re
import subprocess

import pytest

from support import ROOT
from support.cluster.cluster import CHART, DAEMONSETS, HOOK, OURS, Cluster
from support.cluster.load import Load
from support.containers.node import KUBELET_ROOT
from support.shipped.registry import readme_commands, running_registry
from support.sim.node import BIN, GPU


@pytest.mark.ci_main
def test_install_on_a_fresh_node(cluster, tmp_path):
    """The node has the driver, and nothing else of NVIDIA's."""
    # Plain runc, with a mount by which the simulated libraries find their machine.
    cluster.api("POST", "/apis/node.k8s.io/v1/runtimeclasses", {"metadata": {"name": "sim"}, "handler": "simulated"})
    with running_registry(tmp_path / "registry") as (host, env):
        make, helm = readme_commands(f"{host}/team", tmp_path)
        subprocess.run(["make", "-o", "native-image", *make], cwd=ROOT, env=env, check=True)
        cluster.helm(*helm, f"--set=nvidiaDriverRoot={cluster.dir}/root,runtimeClassName=sim")
        cluster.rolled_out()
    assert f"{host}/team/ndp@sha256:" in cluster.ctr("images", "list", "--quiet")
    pod = cluster.pod("two", {GPU: 2}).running()
    assert len(cluster.held(pod)) == 2
    assert pod.gpu_nodes() == {f"/dev/nvidia{gpu['minor']}" for gpu in cluster.held(pod)}
    assert cluster.run_in(pod, "/bin/load", "libcuda.so.1").strip().endswith("/libcuda.so.1")

    (plugin,) = cluster.plugin_pods(OURS)
    (container,) = [each["containerID"] for each in plugin["status"]["containerStatuses"] if each["name"] != "agent"]
    # The simulated libcuda needs the simulated /sys.
    said = cluster.ctr("task", "exec", "--exec-id=selftest", container.removeprefix("containerd://"),
                       "ndp", "selftest", "--host-root=/driver-root")
    assert said.count("the CUDA test passed, in a container") == 14 and said.count("holds it") == 2, said

    readme = (CHART.parents[1] / "README.md").read_text()
    command = re.search(r"^helm (test .*) --logs$", readme, re.MULTILINE)[1].split()

    def helm_test(ok: bool) -> str:
        cluster.helm(*command, ok=ok)
        uid = cluster.api("GET", test_pod)["metadata"]["uid"]
        return next(pathlib.Path("/var/log/pods").glob(f"*_{uid}/selftest/0.log")).read_text()

    test_pod = f"/api/v1/namespaces/kube-system/pods/{OURS}-test"
    try:
        said = helm_test(ok=True)
        assert re.findall(r"kernel: (.*)", said) == ["the CUDA test passed, in this pod"]
        assert re.findall(r"passed +GPU .* (arithmetic|memory|copies): ", said) == ["arithmetic", "memory", "copies"]
        cluster.sim("set --cuda-fault wrong-result")
        assert "kernel: wrong result" in helm_test(ok=False)
    finally:
        cluster.sim("set --cuda-fault none")
        cluster.api("DELETE", test_pod)


def test_helm_install_names_a_wrong_value(cluster):
    for value, named in [
        ("strictValues=true,migStrategi=none", "migStrategi"),
        ("migStrategy=some", "migStrategy"),
        (r"deviceListStrategy=auto\,envvar", "deviceListStrategy: 'auto,envvar'"),
    ]:
        assert named in cluster.deploy("install", value, ok=False)
    assert not cluster.names(DAEMONSETS)


def test_containers_restart_after_an_uninstall(cluster):
    """For five minutes. Then the kubelet forgets the resource, and refuses them until a plugin runs again."""
    cluster.deploy("install", "deviceListStrategy=cdi-cri", HOOK)
    cluster.rolled_out()
    pod = cluster.pod("stays", {GPU: 1}).running()
    gpus = pod.gpu_nodes()
    cluster.helm("uninstall", OURS)
    cluster.removed()
    cluster.kill(pod)
    pod.restarted(1)
    assert pod.gpu_nodes() == gpus and len(gpus) == 1


def cleanup(*args: str) -> subprocess.CompletedProcess:
    return subprocess.run([BIN / "ndp", "cleanup", *args], capture_output=True, text=True, check=False)


def test_cleanup_after_an_uninstall(cluster):
    cluster.deploy("install", "deviceListStrategy=cdi-cri", HOOK)
    cluster.rolled_out()
    pod = cluster.pod("last", {GPU: 1}).running()
    cluster.helm("uninstall", OURS)
    cluster.removed()
    refused = cleanup()
    assert refused.returncode == 1 and GPU in refused.stdout + refused.stderr
    pod.remove()
    done = cleanup()
    assert done.returncode == 0, done.stdout + done.stderr
    assert not list(pathlib.Path("/var/run/cdi").iterdir())
    kubelets = {"kubelet.sock", "kubelet_internal_checkpoint"}
    assert {path.name for path in (KUBELET_ROOT / "device-plugins").iterdir()} == kubelets


# The kubelet's words for a pod that comes after it has closed its connection to the plugin.
DISCONNECTED = "no healthy devices present|has been stopped|code = (Canceled|Unavailable)|didn't have enough resource"


def kubelet_log(cluster: Cluster) -> str:
    return (cluster.dir / f"{pathlib.Path(cluster.kubelet.args[0]).name}.log").read_text(errors="replace")


@pytest.mark.parametrize("cluster", ["1.37", "1.34"], indirect=True)
@pytest.mark.ci_main
def test_upgrade_and_rollback_under_load(cluster):
    cluster.deploy("install")
    cluster.rolled_out()
    pod = cluster.pod("runs", {GPU: 2}).running()
    start = len(kubelet_log(cluster))
    with cluster.untouched(pod):
        load = Load(cluster)
        load.one_more()
        cluster.deploy("upgrade", f"image.tag={cluster.version}-next")
        cluster.rolled_out()
        load.one_more()
        cluster.helm("rollback", OURS)
        cluster.rolled_out()
        load.one_more()
        rejected = load.rejected()
    if cluster.kubelet_version == "1.37":
        assert not rejected
        return
    # Up to 1.36 a kubelet drops the new plugin when the old one ends, which no plugin can prevent. It rejects pods
    # until it has taken the next list: for 3 ms, or for seconds on a very busy machine.
    assert len(rejected) <= 2, rejected  # one in the upgrade, and one in the rollback
    log = kubelet_log(cluster)[start:]
    assert all(re.search(DISCONNECTED, message) for message in rejected), rejected
    assert set(re.findall(r"totalCount=\d+ healthyCount=(\d+)", log)) == {"16"}
