"""The host deletes the CDI directory, as a systemd unit with RuntimeDirectory=cdi does when it restarts."""

import os
import shutil
import signal

import pytest

from support.sim.dra import Dra
from support.sim.node import LIMIT_S, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import Instance, edits_of
from support.sim.reset import ONE_RESET
from support.sim.service import start_service
from support.sim.smi import Smi


@pytest.fixture
def new_container(node):
    """Starts a plugin. An open descriptor stands in for its mount, because both keep a deleted directory."""
    KINDS["k3s with the toolkit"].up(node)
    node.start_kubelet()
    descriptors = []

    def start(api, strategy):
        descriptors.append(os.open(node.root / "run/cdi", os.O_RDONLY))
        (node.dir / "cdi").unlink(missing_ok=True)
        (node.dir / "cdi").symlink_to(f"/proc/{os.getpid()}/fd/{descriptors[-1]}")
        return Instance(node, api, f"--device-list-strategy={strategy}", config=quick()).serve(4)

    yield start
    for descriptor in descriptors:
        os.close(descriptor)


def delete(directory, plugin):
    """The plugin is paused, or it would restore its files before the directory is empty."""
    plugin.signal(signal.SIGSTOP)
    os.waitid(os.P_PID, plugin.process.pid, os.WSTOPPED)
    shutil.rmtree(directory)
    plugin.signal(signal.SIGCONT)


def recreate(node, plugin):
    delete(node.root / "run/cdi", plugin)
    (node.root / "run/cdi").mkdir()
    if (node.dir / "cdi").stat().st_nlink:
        pytest.skip("on this filesystem, a deleted directory keeps its links")


@pytest.mark.parametrize("has_pod", [True, False])
@pytest.mark.parametrize(("api", "strategy"), [("device-plugin", "cdi-mounts"), ("device-plugin", "auto"),
                                               ("dra", "auto")])
def test_a_pod_exits_and_its_next_container_restores_the_files(node, new_container, api, strategy, has_pod):
    ndp = new_container(api, strategy)
    answers = [ndp.admit("old", "gpu-0")] if has_pod else []
    recreate(node, ndp.plugin)
    assert ndp.plugin.process.wait(LIMIT_S) == 1
    assert "the CDI directory was deleted" in ndp.plugin.log()
    answers.append(new_container(api, strategy).admit("new", "gpu-1"))
    assert all(answer["cdiDevices"] and edits_of(node, answer)["deviceNodes"] for answer in answers)


def test_a_pod_without_cdi_files_keeps_running(node, new_container):
    ndp = new_container("device-plugin", "driver-mounts")
    recreate(node, ndp.plugin)
    node.until_heard(0)
    assert ndp.plugin.stop() == 0


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["cdi-mounts", "auto"])
def test_a_pod_finishes_a_reset_before_it_exits(node, new_container, strategy):
    ndp, smi = new_container("device-plugin", strategy), Smi(node)
    plugin, hold = ndp.plugin, smi.hold("--gpu-reset")
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    node.ndp("reset", "0", "--no-wait")
    smi.until_held()
    recreate(node, plugin)
    plugin.signal(signal.SIGHUP)  # so that it examines the node again
    if strategy == "auto":
        eventually(lambda: plugin.status()["deviceList"]["strategy"] == "driver-mounts", "it falls back")
        plugin.until_healthy(node.uuid(1))
        node.wait_for(allocatable=3)
        assert ndp.admit("meanwhile", "gpu-1")["mounts"]
    else:
        eventually(lambda: plugin.conditions(reason="CdiFileNotWritten"), "it has noticed the deletion")
    hold.unlink()
    assert plugin.process.wait(LIMIT_S) == 1
    assert smi.calls() == ONE_RESET
    assert new_container("device-plugin", strategy).admit("new", "gpu-2")["cdiDevices"]


@pytest.mark.parametrize("strategy", ["cdi-mounts", "auto"])
def test_the_service_recreates_the_directory(node, strategy):
    KINDS["k3s with the toolkit"].up(node)
    node.start_kubelet()
    directory = node.root / "run/cdi"
    service = start_service(node, f"--device-list-strategy={strategy}", f"--cdi-spec-dir={directory}")
    node.wait_for(allocatable=4)
    delete(directory, service)
    eventually(lambda: list(directory.glob("k8s.*")), "the file is restored")
    assert node.allocate(4)["response"]["cdiDevices"]
    assert service.stop() == 0


def test_without_a_mount_the_directory_is_recreated_for_a_claim(node):
    node.up("pcie-t4")
    node.start_kubelet()
    dra = Dra(node)
    plugin = dra.serve()
    dra.prepare("claim", "gpu-0")
    delete(node.dir / "cdi", plugin)
    eventually(dra.cdi_file("claim").exists, "the file is restored")
    assert plugin.stop() == 0
