"""All programs choose the same driver root if the node's own root filesystem also leads to an NVML."""

import json
import os
import shutil
import signal
import subprocess

import pytest

from support.sim.driver_layouts import DRIVER_CONTAINER, GKE_UBUNTU, MULTIARCH, SMI, Files, flatcar
from support.sim.mps import Mps
from support.sim.node import BIN, GPU, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.node_variants import GKE_WITH_CACHE, OPERATOR_DRIVER, VARIANTS
from support.sim.observer import Observer
from support.sim.pods import APIS, Instance, edits_of, missing_sources
from support.sim.service import start_service

STRAY = VARIANTS["the GPU Operator's driver and a stray NVML"]
CACHED_OPERATOR = VARIANTS["the GPU Operator's driver in the host's cache"]
PLAIN = KINDS["kubeadm without the toolkit"]
AS_IN_CHART = ("--device-list-strategy=auto", "--wait-for-driver")


def named(value):
    return getattr(value, "name", None)


def roots(node, plugin):
    """The driver root, where the plugin sees it below the node's root, and the device root."""
    settings = plugin.status()["settings"]
    return [os.path.normpath(settings[name]["value"].removeprefix(str(node.root)) or "/")
            for name in ["driver-root", "driver-root-ctr-path", "dev-root"]]


def check_pod(ndp, kind):
    edits = edits_of(ndp.node, ndp.admit("pod", "gpu-0"))
    sources = {os.path.basename(each["containerPath"]): each["hostPath"] for each in edits["mounts"]}
    assert all(sources[name].startswith(f"{kind.driver_root}/") for name in ["nvidia-smi", "libcuda.so.1"])
    assert missing_sources(ndp.node, edits) == []
    assert roots(ndp.node, ndp.plugin) == [kind.driver_root, kind.driver_root, kind.dev_root]


def ndp_on_node(node, *args):
    return subprocess.run([BIN / "ndp", *args, f"--host-root={node.root}"],
                          capture_output=True, text=True, timeout=120, check=False).stdout


@pytest.mark.parametrize(("kind", "api"), [(GKE_WITH_CACHE, APIS[0]), (STRAY, APIS[1]), (CACHED_OPERATOR, APIS[0])],
                         ids=named)
def test_a_configured_root_is_used_although_the_host_leads_to_an_nvml(node, kind, api):
    kind.up(node)
    ndp = Instance(node, api, *AS_IN_CHART, f"--driver-root={kind.driver_root}").serve(len(node.gpus()))
    check_pod(ndp, kind)
    assert ndp.plugin.conditions() == []


@pytest.mark.long
@pytest.mark.parametrize(("kind", "api", "is_configured"), [
    (GKE_WITH_CACHE, APIS[0], False), (GKE_WITH_CACHE, APIS[1], True), (STRAY, APIS[0], True), (STRAY, APIS[1], False),
    (CACHED_OPERATOR, APIS[0], True)], ids=named)
def test_the_first_pod_gets_a_driver_that_arrives_after_ndp(node, kind, api, is_configured):
    kind.up(node)
    gpus, driver = len(node.gpus()), node.root / kind.driver_root[1:]
    away = driver.rename(node.dir / "away")
    ndp = Instance(node, api, *AS_IN_CHART, *[f"--driver-root={kind.driver_root}"] * is_configured)
    eventually(lambda: ndp.plugin.conditions(reason="DriverUnavailable"), "it waits for the driver")
    away.rename(driver)
    check_pod(ndp.serve(gpus), kind)
    eventually(lambda: ndp.plugin.conditions() == [], "nothing is reported")


@pytest.mark.long
@pytest.mark.parametrize("api", APIS)
def test_the_first_pod_gets_a_late_driver_whose_last_device_node_reopens_the_session(node, api):
    def add_node(path, minor):
        node.add_device(path, 234, minor)
        # Only root can create the node, and ndp must see the directory change.
        (node.root / f"{path[1:]}.new").touch()

    GKE_WITH_CACHE.up(node)
    driver = node.root / GKE_WITH_CACHE.driver_root[1:]
    away = driver.rename(node.dir / "away")
    node.sim("function --function nvmlDeviceGetTemperature --latency 1500ms")
    node.sim("function --function nvmlShutdown --latency 8s")
    ndp = Instance(node, api, *AS_IN_CHART)
    eventually(lambda: ndp.plugin.conditions(reason="DriverUnavailable"), "it waits for the driver")
    away.rename(driver)
    add_node("/dev/nvidia-nvswitch6", 6)
    eventually(lambda: "GPUs found" in ndp.plugin.log(), "the first health checks run")
    add_node("/dev/nvidia-nvswitch7", 7)
    check_pod(ndp.serve(2), GKE_WITH_CACHE)


def test_the_root_of_the_host_can_still_be_configured(node):
    GKE_WITH_CACHE.up(node)
    ndp = Instance(node, APIS[0], *AS_IN_CHART, "--driver-root=/").serve(2)
    assert roots(node, ndp.plugin) == ["/", "/", "/"]
    assert missing_sources(node, edits_of(node, ndp.admit("pod", "gpu-0"))) == []


def libraries_in_opt(files):
    files.ldconfig(files.move(MULTIARCH, f"{GKE_UBUNTU}/lib64"))


def libraries_and_a_second_smi_in_opt(files):
    libraries_in_opt(files)
    shutil.copy(files.at(SMI), files.at(f"{GKE_UBUNTU}/bin/nvidia-smi"))


def operator_of_the_same_version(files):
    shutil.copytree(files.at(MULTIARCH), files.at(DRIVER_CONTAINER + MULTIARCH), symlinks=True)


@pytest.mark.parametrize("layout", [flatcar, libraries_in_opt, libraries_and_a_second_smi_in_opt,
                                    operator_of_the_same_version])
def test_an_ordinary_node_keeps_its_root_and_its_programs(node, layout):
    PLAIN.up(node)
    layout(Files(node.root))
    ndp = Instance(node, APIS[0], *AS_IN_CHART).serve(4)
    edits = edits_of(node, ndp.admit("pod", "gpu-0"))
    assert roots(node, ndp.plugin) == ["/", "/", "/"]
    assert {SMI, "/usr/bin/nvidia-debugdump"} <= {each["containerPath"] for each in edits["mounts"]}
    assert missing_sources(node, edits) == [] and ndp.plugin.conditions() == []


def test_a_mounted_driver_root_avoids_a_stray_nvml_of_the_same_version(node):
    OPERATOR_DRIVER.up(node)
    for file in (node.root / DRIVER_CONTAINER[1:] / MULTIARCH[1:]).glob("libnvidia-ml.so.*"):
        shutil.copy(file, node.root / MULTIARCH[1:], follow_symlinks=False)
    ndp = Instance(node, APIS[0], *AS_IN_CHART)
    assert eventually(lambda: roots(node, ndp.plugin), "it has started")[0] == "/"
    ndp.plugin.stop()
    ndp = Instance(node, APIS[0], *AS_IN_CHART, f"--driver-root={DRIVER_CONTAINER}", driver_root=DRIVER_CONTAINER[1:])
    edits = edits_of(node, ndp.serve(4).admit("pod", "gpu-0"))
    assert DRIVER_CONTAINER + SMI in [each["hostPath"] for each in edits["mounts"]]


@pytest.mark.long
@pytest.mark.parametrize("kind", [GKE_WITH_CACHE, STRAY], ids=named)
def test_the_service_and_the_commands_choose_the_same_root(node, kind):
    kind.up(node)
    seen = f"{node.root}{kind.driver_root}"
    service = start_service(node)
    assert roots(node, service) == [kind.driver_root, kind.driver_root, kind.dev_root]
    assert service.stop() == 0

    observer = Observer(node)
    eventually(lambda: observer.get("/readyz")[0] == 200, "the observer is ready")
    assert seen in [each["value"] for each in observer.status()["changedSettings"]]
    observer.stop()

    assert json.loads(ndp_on_node(node, "inventory"))["library"].startswith(f"{seen}/")
    socket = f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"
    said = ndp_on_node(node, "doctor", socket)
    assert "ok       GPUs: the driver knows" in said and "nvidia-smi:" not in said
    checks = json.loads(ndp_on_node(node, "selftest", socket, "-o", "json"))["checks"]
    assert {each["result"] for each in checks if each["name"].endswith("kernel")} == {"passed"}


@pytest.mark.long
@pytest.mark.parametrize("is_late", [False, True], ids=["present", "late"])
@pytest.mark.parametrize("kind", [GKE_WITH_CACHE, STRAY], ids=named)
def test_mps_runs_the_programs_of_that_root(node, kind, is_late):
    kind.up(node)
    gpus, driver = len(node.gpus()), node.root / kind.driver_root[1:]
    node.write_config(quick() | {"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}})
    mps = Mps(node)
    try:
        if is_late:
            driver.rename(node.dir / "away")
        mps.start()
        if is_late:
            eventually(lambda: "MpsScanFailed" in mps.log_path.read_text(), "it waits for the driver")
            (node.dir / "away").rename(driver)
        assert len(eventually(mps.served, "MPS is ready")) == gpus
        assert os.readlink(f"/proc/{mps.control()}/exe").startswith(f"{driver}/")
    finally:
        mps.process.terminate()
        mps.process.wait(60)


@pytest.mark.long
def test_mps_keeps_its_root_while_no_directory_has_the_driver(node):
    OPERATOR_DRIVER.up(node)
    driver = node.root / OPERATOR_DRIVER.driver_root[1:]
    node.write_config(quick() | {"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}})
    mps = Mps(node)
    # As with NVIDIA's runtime, the container has an NVML of its own, so a scan can work in any root.
    (own := node.root / "own").mkdir()
    shutil.copy(next(driver.glob("usr/lib*/**/libnvidia-ml.so.1")), own)
    mps.env["LD_LIBRARY_PATH"] = str(own)
    try:
        mps.start()
        eventually(mps.served, "MPS is ready")
        node.sim("driver gone")
        driver.rename(node.dir / "away")
        node.until_called("nvmlInitWithFlags", 2)
        node.sim("driver back")
        node.until_called("nvmlDeviceGetCount_v2")
        driver.rename(node.dir / "reloaded")  # the simulator has made new device nodes
        (node.dir / "away").rename(driver)
        os.kill(old := mps.control(), signal.SIGKILL)
        eventually(lambda: mps.control() != old and mps.served(), "MPS is ready again")
        assert os.readlink(f"/proc/{mps.control()}/exe").startswith(f"{driver}/")
    finally:
        mps.process.terminate()
        mps.process.wait(60)
