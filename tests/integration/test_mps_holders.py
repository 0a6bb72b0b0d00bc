"""MPS is enabled and disabled under running pods. Some tests need NDP_LAST_RELEASE, a checkout with its build."""

import contextlib
import json
import pathlib
import shutil
import signal
import subprocess

import pytest

from support.sim.dra import Dra
from support.sim.last_release import last_release, with_last_release
from support.sim.mps import Mps
from support.sim.node import GPU, LIMIT_S, eventually, quick
from support.sim.pods import APIS

WHOLE = quick(watchdog="60s", polling={"interval": "1s"}) | {"rescanInterval": "1h", "dra": {"adminAccess": True}}
DEFAULT_MODE = 0
each_api = pytest.mark.parametrize("api", APIS)


def shared(how="mps", replicas=2, **more):
    return WHOLE | {"sharing": {how: {"resources": [{"name": GPU, "replicas": replicas, **more}]}}}


def write(node, config):
    (node.dir / "next.yaml").write_text(json.dumps({"version": "v1"} | config))
    return node.dir / "next.yaml"


class Scene:
    """Two GPUs. As in the chart, MPS reads the configuration that the plugin has saved."""

    def __init__(self, node):
        node.up("dgx-a100-80", "--gpus", "2")
        node.start_kubelet()
        self.node, self.mps, self.dra = node, Mps(node, "kubelet/.ndp-config"), None
        self.file = node.kubelet_dir / ".ndp-holders"

    def serve(self, api, config):
        if api == "dra":
            self.dra = Dra(self.node, f"agent{len(self.node.plugins)}")
        self.plugin = (self.dra.serve if self.dra else self.node.start_plugin)(*self.mps.plugin_args, config=config)
        eventually(lambda: self.plugin.get("/readyz")[0] == 200 and self.mps.config.exists(), "the plugin is ready")

    def admit(self, pod, device):
        """Returns its GPU. With the device plugin, ndp chooses that."""
        if self.dra:
            assert isinstance(self.dra.prepare(pod, device), list)
            return int(device.split("-")[1])
        eventually(lambda: self.node.resources()[GPU]["allocatable"], "a device is allocatable")
        return int(self.node.allocate(1, pod=pod)["devices"][0].startswith(self.node.uuid(1)))

    def delete(self, pod):
        return self.dra.unprepare(pod) if self.dra else self.node.do("release", pod=pod)

    def enable_mps(self, replicas=2):
        """Returns when MPS has scanned the GPUs with this configuration."""
        self.node.write_config(shared(replicas=replicas))
        if not self.mps.process:
            self.mps.start()
        assert len(eventually(self.mps.served, "MPS is ready")) == 2
        eventually(lambda: self.percent() == f"{100 // replicas}.0", "the limits apply", pause=0.1)

    def percent(self):
        with contextlib.suppress(subprocess.CalledProcessError):  # it serves one front end at a time
            return self.mps.ask("get_default_active_thread_percentage")
        return ""

    def waiting(self):
        return {gpu for gpu, mode in enumerate(self.mps.modes()) if mode == DEFAULT_MODE}

    def until_waiting(self, *gpus):
        eventually(lambda: self.waiting() == set(gpus), f"only {gpus} have the default compute mode", pause=0.1)

    def until_held(self, *gpus):
        wanted = sorted(("HeldByPod", GPU, self.node.uuid(gpu)) for gpu in gpus)
        eventually(lambda: wanted == sorted((each["reason"], each.get("resource", ""), each.get("gpu", ""))
                                            for each in self.plugin.conditions(blocks=True)), f"only {gpus} are held")

    def until_old(self, *pods):
        """All shares are allocatable, and the condition names exactly these pods."""

        def named():
            found = self.plugin.conditions(reason="MixedSharing", blocks=False, resource=GPU)
            return [pod for each in found for pod in each["message"].partition(": ")[2].split(", ")]

        self.until_held()
        eventually(lambda: named() == [self.uid(pod) for pod in pods], f"only {pods} are named")
        eventually(lambda: not self.dra.taints() if self.dra else self.node.resources()[GPU]["allocatable"] == 4,
                   "all shares are allocatable")

    def uid(self, pod):
        return f"uid-{pod}" if self.dra else pod

    def until_published(self, *pipes):
        eventually(lambda: sorted(each["pipe"] for each in json.loads(self.file.read_text())["holders"]) == list(pipes),
                   f"the holders have the pipes {pipes}")


@pytest.fixture
def scene(node):
    made = Scene(node)
    yield made
    made.mps.close()


@each_api
def test_each_whole_gpu_waits_for_its_own_pod(scene, api):
    scene.serve(api, WHOLE)
    scene.mps.start()
    scene.admit("a", "gpu-0")
    second = scene.admit("b", "gpu-1")
    scene.enable_mps()
    assert scene.waiting() == {0, 1}
    scene.until_held(0, 1)
    if scene.dra:
        assert "still holds gpu-0" in scene.dra.refusal("early", "gpu-0-share-1")
        assert "CUDA_MPS" not in scene.dra.cdi_file("a").read_text()

    control = scene.mps.control()
    scene.delete("a")
    scene.until_waiting(second)
    scene.until_held(second)
    assert scene.admit("client", "gpu-0-share-0") != second
    scene.until_published("", GPU)
    with scene.mps.client():
        scene.enable_mps(replicas=4)
        assert scene.waiting() == {second}
        scene.delete("b")
        scene.until_waiting()
        scene.until_held()
    assert scene.mps.control() == control


@each_api
def test_new_pods_join_old_ones_through_a_switch_to_mps_and_back(scene, node, api):
    scene.serve(api, shared("timeSlicing"))
    scene.mps.start()
    scene.admit("a", "gpu-0-share-0")
    second = scene.admit("b", "gpu-1-share-0")
    scene.until_old()
    preview = node.ndp("config", "diff", str(write(node, shared())))
    assert "2 pods hold devices whose kind of sharing changes" in preview and "rolling restart" in preview
    preview = node.ndp("config", "diff", str(write(node, WHOLE)))
    assert "2 pods hold devices whose kind of sharing changes" in preview and "drain the node first" in preview

    scene.enable_mps()
    scene.until_old("a", "b")
    assert "rollout restart" in scene.plugin.conditions(reason="MixedSharing")[0]["nextStep"]
    scene.admit("c", "gpu-0-share-1")
    scene.admit("d", "gpu-1-share-1")
    scene.until_published("", "", GPU, GPU)
    assert scene.waiting() == {0, 1}
    scene.delete("a")
    scene.until_waiting(second)
    scene.until_old("b")
    scene.delete("b")
    scene.until_waiting()
    scene.until_old()

    with scene.mps.client():
        control = scene.mps.control()
        sliced = shared("timeSlicing") | {"rescanInterval": "100ms"}  # later scans must come to the same result
        node.write_config(sliced)
        scene.until_waiting(0, 1)
        scene.until_old("c", "d")
        scene.admit("e", "gpu-0-share-0")
        scene.until_published("", GPU, GPU)
        scene.plugin.stop()
        scene.serve(api, sliced)
        scene.until_old("c", "d")
        assert scene.mps.control() == control
    scene.delete("c")
    scene.delete("d")
    scene.until_old()


@each_api
def test_a_switch_can_be_undone_halfway(scene, node, api):
    scene.serve(api, shared())
    scene.enable_mps()
    scene.admit("a", "gpu-0-share-0")
    with scene.mps.client():
        node.write_config(shared("timeSlicing"))
        scene.until_old("a")
        gpu = scene.admit("b", "gpu-1-share-0")
        scene.enable_mps()
        scene.until_old("b")
        scene.until_waiting(gpu)


def test_a_gpu_that_keeps_the_exclusive_mode_waits_for_the_clients_of_mps(scene, node):
    scene.serve("device-plugin", shared())
    scene.enable_mps()
    scene.until_waiting()
    with scene.mps.client():
        node.sim("function --function nvmlDeviceSetComputeMode --gpu 1 --error unknown")
        node.write_config(shared("timeSlicing"))
        eventually(lambda: scene.plugin.conditions("MPS still uses it", gpu=node.uuid(1)), "GPU 1 waits")
        node.wait_for(allocatable=2)
        assert scene.waiting() == {0}


@pytest.mark.parametrize(("before", "device", "refusal"), [
    (WHOLE, "gpu-0", "before MPS shared"), (shared("timeSlicing"), "gpu-0-share-0", "waits for MPS"),
], ids=["whole", "time-sliced"])
def test_a_claim_without_a_pipe_can_be_prepared_again_until_a_reboot(scene, node, before, device, refusal):
    """A kubelet that has restarted no longer knows that the claim is prepared."""
    scene.serve("dra", before)
    first = scene.dra.prepare("a", device)
    node.write_config(shared())
    eventually(lambda: scene.plugin.conditions(reason="MpsNotReady"), "MPS is configured")
    assert isinstance(first, list) and scene.dra.prepare("a") == first
    assert "CUDA_MPS" not in scene.dra.cdi_file("a").read_text()

    scene.plugin.kill()
    node.sim("boot")
    scene.serve("dra", shared())
    if before is WHOLE:  # ndp also asks whether a claim that blocks shares still exists
        scene.dra.answered.append(scene.dra.question("a"))
    assert refusal in scene.dra.refusal("a", device)


def test_admin_access_and_claims_of_an_earlier_boot_do_not_count(scene, node):
    scene.serve("dra", shared("timeSlicing"))
    assert isinstance(scene.dra.prepare("monitor", "gpu-1-share-0", adminAccess=True), list)
    scene.admit("a", "gpu-0-share-0")
    scene.enable_mps()
    assert scene.waiting() == {0}

    scene.plugin.kill()
    scene.mps.close()
    shutil.rmtree(node.dir / "cdi")
    node.sim("boot")
    scene.mps.start()
    scene.until_waiting()
    scene.serve("dra", shared())
    scene.until_held()
    scene.admit("a", "gpu-0-share-0")
    scene.until_published(GPU)


@each_api
def test_shares_wait_until_mps_has_restored_the_compute_mode(scene, node, api):
    def rarely_polled(how):
        return shared(how) | {"health": WHOLE["health"] | {"polling": {"interval": "1h"}}}

    scene.serve(api, rarely_polled("mps"))
    scene.mps.start()
    scene.until_waiting()
    scene.admit("a", "gpu-0-share-0")
    with scene.mps.client():
        scene.mps.process.send_signal(signal.SIGSTOP)
        try:
            node.write_config(rarely_polled("timeSlicing"))
            eventually(lambda: len(scene.plugin.conditions(reason="ComputeExclusive", blocks=True)) == 2, "both wait")
            assert not scene.plugin.conditions(reason="MixedSharing")
        finally:
            scene.mps.process.send_signal(signal.SIGCONT)
        scene.until_old("a")


@each_api
def test_a_restart_is_advised_only_when_mps_is_ready_and_only_for_old_pods(scene, node, api):
    scene.serve(api, shared("timeSlicing"))
    scene.admit("a", "gpu-0-share-0")
    node.write_config(shared())
    eventually(lambda: scene.plugin.conditions(reason="MpsNotReady", blocks=True), "MPS is configured")
    assert not scene.plugin.conditions(reason="MixedSharing")
    scene.mps.start()
    scene.until_old("a")
    scene.admit("b", "gpu-1-share-0")
    scene.until_published("", GPU)
    assert "; 1 pod holds devices whose" in node.ndp("config", "diff", str(write(node, shared("timeSlicing"))))


@each_api
def test_mps_needs_no_plugin_to_wait_or_to_go_on(scene, node, api):
    scene.serve(api, WHOLE)
    gpu = scene.admit("a", "gpu-0")
    node.write_config(shared())
    eventually(lambda: "mps" in scene.mps.config.read_text(), "the plugin has saved the configuration")
    scene.plugin.stop()
    scene.mps.config = node.dir / "config.yaml"
    for file in filter(pathlib.Path.is_file, node.kubelet_dir.glob(".ndp*")):  # as an older kubelet at its start
        file.unlink()
    scene.enable_mps()
    assert scene.waiting() == {gpu}
    if scene.dra:
        (node.kubelet_dir / ".ndp-claims").write_text('{"version": 1, "claims": []}')
    else:
        scene.delete("a")
    scene.until_waiting()


def test_unknown_holders_free_no_gpu(scene, node):
    scene.serve("device-plugin", WHOLE)
    gpu = scene.admit("a", "gpu-0")
    scene.until_published("")
    scene.plugin.stop()
    node.do("stop")
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text("{")
    node.start_plugin(*scene.mps.plugin_args, config=shared())
    scene.enable_mps()
    assert scene.waiting() == {gpu}


def test_only_a_change_of_the_waiting_gpus_causes_a_scan_and_sigterm_ignores_holders(scene, node):
    def modes_set():
        return node.calls()["nvmlDeviceSetComputeMode"]

    scene.serve("dra", shared("timeSlicing"))
    scene.admit("a", "gpu-0-share-0")
    scene.admit("b", "gpu-0-share-1")
    scene.enable_mps()
    scene.until_old("a", "b")
    before = modes_set()
    scene.admit("client", "gpu-1-share-0")
    scene.delete("a")
    scene.until_published("", GPU)
    assert scene.waiting() == {0}
    scene.delete("b")
    scene.until_waiting()
    # GPU 1 has its mode already, so the modes look final before the scan has reached it.
    eventually(lambda: modes_set() >= before + 2, "the scan has set both modes", pause=0.1)
    assert modes_set() == before + 2

    scene.plugin.stop()
    with scene.mps.client():
        scene.mps.process.terminate()
        scene.until_waiting(0, 1)
        assert scene.mps.process.poll() is None
    assert scene.mps.process.wait(LIMIT_S) == 0


@pytest.mark.parametrize("file", ["kubelet/.ndp-config", "config.yaml"])
def test_mps_accepts_a_device_that_a_mig_layout_may_bring(scene, node, file):
    layout = {"flags": {"plugin": {"enableResourceNaming": True}}, "mig": {"layout": "all-disabled"}}
    scene.serve("device-plugin", shared() | layout)
    scene.mps.config = node.dir / file
    scene.mps.start()
    node.wait_for(allocatable=4)
    node.write_config(shared(devices=[5], rename="nvidia.com/small") | layout)
    scene.until_waiting(0, 1)
    assert not scene.plugin.conditions(reason="MpsConfigRefused")


@with_last_release
@each_api
@pytest.mark.parametrize("older", ["plugin", "mps"])
def test_neither_program_waits_for_one_of_the_last_release(scene, api, older):
    with last_release() if older == "plugin" else contextlib.nullcontext():
        scene.serve(api, WHOLE)
    with last_release() if older == "mps" else contextlib.nullcontext():
        scene.mps.start()
    gpu = scene.admit("a", "gpu-0")
    scene.enable_mps()
    assert scene.waiting() <= {gpu}
    scene.until_held(gpu)
    assert scene.admit("client", "gpu-1-share-0") != gpu
    scene.delete("a")
    scene.until_held()
    scene.until_waiting()
    scene.delete("client")
    scene.node.write_config(WHOLE)
    scene.until_waiting(0, 1)


@with_last_release
@each_api
def test_beside_mps_of_the_last_release_only_the_way_back_waits(scene, node, api):
    scene.serve(api, shared("timeSlicing"))
    with last_release():
        scene.mps.start()
    scene.admit("a", "gpu-0-share-0")
    scene.enable_mps()
    scene.until_old("a")
    scene.admit("b", "gpu-1-share-0")
    scene.delete("a")
    scene.until_waiting()
    with scene.mps.client():
        node.write_config(shared("timeSlicing"))
        eventually(lambda: len(scene.plugin.conditions("MPS still uses it", blocks=True)) == 2, "both GPUs wait")
        assert not scene.plugin.conditions(reason="MixedSharing") and not scene.waiting()
    scene.until_old("b")


@with_last_release
@each_api
def test_after_a_rollback_only_the_gpu_with_both_kinds_waits(scene, api):
    scene.serve(api, shared("timeSlicing"))
    gpu = scene.admit("a", "gpu-0-share-0")
    scene.enable_mps()
    scene.until_old("a")
    scene.admit("b", "gpu-0-share-1")
    scene.plugin.stop()
    with last_release():
        scene.serve(api, shared())
    scene.until_held(gpu)
    assert scene.waiting() == {gpu}
    scene.delete("a")
    scene.until_held()
    scene.until_waiting()


@with_last_release
def test_a_time_sliced_claim_has_a_pipe_or_the_default_mode_beside_mps_of_the_last_release(scene):
    scene.serve("dra", shared("timeSlicing"))
    with last_release():
        scene.mps.start()
    scene.admit("a", "gpu-0-share-0")
    scene.enable_mps()
    scene.until_published("" if scene.waiting() else GPU)


@with_last_release
@each_api
def test_the_file_that_a_rollback_leaves_counts_only_until_its_pod_is_deleted(scene, api):
    scene.serve(api, WHOLE)
    gpu = scene.admit("a", "gpu-0")
    scene.enable_mps()
    scene.plugin.stop()
    with last_release():
        scene.serve(api, shared())
    scene.enable_mps(replicas=4)
    assert scene.waiting() == {gpu}
    scene.delete("a")
    scene.until_waiting()
    scene.until_held()
    assert scene.file.exists()
