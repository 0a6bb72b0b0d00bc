"""All programs find the device nodes in the same place, whatever else the driver root's `dev` contains."""

import json
import os
import shutil
import subprocess

import pytest

from support import ROOT
from support.sim.driver_layouts import DRIVER_CONTAINER
from support.sim.node import BIN, GPU
from support.sim.node_variants import OPERATOR_DRIVER, USR_LOCAL
from support.sim.pods import APIS, Instance, edits_of
from support.sim.record import replay

DRIVER = "/usr/local/nvidia"


@pytest.fixture(params=["empty", "stray files"])
def h200(node, request):
    USR_LOCAL.up(node)
    dev = node.root / DRIVER[1:] / "dev"
    assert list(dev.iterdir()) == []
    if request.param == "stray files":
        (dev / "shm").mkdir()
        for name in ".keep", "nvidiactl":
            (dev / name).touch()
    return node


def sources(node, answer):
    """The device nodes on the host."""
    of_cdi = edits_of(node, answer | {"devices": []})["deviceNodes"]
    return {each["hostPath"] for each in answer["devices"]} | {each.get("hostPath", each["path"]) for each in of_cdi}


def run(*args, **env):
    return subprocess.run([BIN / "ndp", *args], env=os.environ | env, capture_output=True, text=True, timeout=120,
                          check=False).stdout


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("mounted", [DRIVER, "/"])
@pytest.mark.parametrize("dev_root", [[], ["--dev-root=/"]])
def test_pods_get_the_nodes_of_the_host(h200, api, mounted, dev_root):
    ndp = Instance(h200, api, "--device-list-strategy=auto", f"--driver-root={DRIVER}", *dev_root,
                   driver_root=mounted[1:]).serve(1)
    assert {"/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia0"} <= sources(h200, ndp.admit("pod", "gpu-0"))
    assert ndp.plugin.status()["settings"]["dev-root"]["value"] == "/"


def test_the_commands_find_them(h200):
    env = {"NVIDIA_DRIVER_ROOT": DRIVER, "DRIVER_ROOT_CTR_PATH": str(h200.root / DRIVER[1:]),
           "HOST_ROOT": str(h200.root)}
    socket = f"--kubelet-socket={h200.kubelet_dir / 'kubelet.sock'}"
    assert "ok device nodes" in " ".join(run("doctor", socket, **env).split())
    assert "passed plugin" in " ".join(run("selftest", socket, **env).split())
    spec = json.loads(run("cdi", "generate", "--format=json", f"--driver-root={DRIVER}",
                          f"--driver-root-ctr-path={env['DRIVER_ROOT_CTR_PATH']}", f"--host-root={h200.root}"))
    nodes = [each for part in [spec, *spec["devices"]] for each in part["containerEdits"]["deviceNodes"]]
    assert {"/dev/nvidiactl", "/dev/nvidia0"} <= {each["hostPath"] for each in nodes}


@pytest.mark.parametrize("dev_root", ["/", "/run/devices"])
def test_a_device_root_that_is_set_is_watched_instead_of_the_drivers(node, dev_root):
    OPERATOR_DRIVER.up(node)
    container, root = node.root / DRIVER_CONTAINER[1:], node.root / dev_root[1:]
    (root / "dev").mkdir(parents=True, exist_ok=True)
    listed = (container / "dev.list").read_text()
    (root / "dev.list").write_text(listed.replace("/dev/nvidia0 ", "/dev/other "))
    ndp = Instance(node, APIS[0], "--device-list-strategy=driver-mounts", f"--dev-root={dev_root}").serve(3)
    assert ndp.plugin.conditions("/dev/nvidia0", reason="DeviceNodeMissing", blocks=True)
    shutil.copy(container / "dev.list", root)
    (root / "dev/nvidia0").touch()
    node.wait_for(GPU, allocatable=4)
    assert os.path.join(dev_root, "dev/nvidiactl") in sources(node, ndp.admit("pod", ""))


def test_the_selftest_on_the_recorded_h200_gets_as_far_as_libcuda(node):
    """The libraries of a replayed machine are empty."""
    replay(node, ROOT / "tests/recordings/h200-580.178.04.jsonl")
    report = run("selftest", f"--host-root={node.root}", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}")
    assert [line for line in report.splitlines() if line.startswith("failed")] == [
        "failed   GPU 0 kernel: libcuda.so.1 has no cuInit"]
