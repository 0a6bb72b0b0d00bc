"""MPS is removed under a claim, and restored. tests/driver/test_real_mps.py has the claim's containers."""

import contextlib
import fcntl
import json
import shutil

import pytest

from support.sim.dra import Dra
from support.sim.last_release import last_release, with_last_release
from support.sim.mps import Mps
from support.sim.node import GPU, eventually, quick
from support.sim.shares import limits, up

WHOLE = quick(watchdog="60s", polling={"interval": "1s"}) | {"rescanInterval": "1h"}
MPS = WHOLE | {"sharing": {"mps": {"failRequestsGreaterThanOne": False, "resources": [{"name": GPU, "replicas": 4}]}}}
SLICED = WHOLE | {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4, "memoryLimit": "10Gi"}]}}}
SHARES = [f"gpu-0-share-{n}" for n in range(4)]
DEFAULT, EXCLUSIVE = 0, 3


class Scene:
    """One GPU with MPS. The claim `a` has two shares, so its limits are in its CDI file."""

    def __init__(self, node):
        up(node, gpus=1)
        node.start_kubelet()
        self.node, self.mps, self.claims = node, Mps(node), node.kubelet_dir / ".ndp-claims"

    def begin(self):
        self.serve(MPS)
        self.mps.start()
        self.prepared = self.dra.prepare("a", *SHARES[:2])
        assert isinstance(self.prepared, list) and self.has_pipe(), self.prepared
        self.original = self.entries()
        self.until_listed(GPU)

    def serve(self, config, *args):
        self.dra = Dra(self.node, f"agent{len(self.node.plugins)}")
        self.plugin = self.dra.serve(*(args or self.mps.plugin_args), config=config)

    def entries(self):
        return json.loads(self.dra.cdi_file("a").read_text())["devices"]

    def has_pipe(self, uid="a"):
        return "CUDA_MPS_PIPE_DIRECTORY" in self.dra.cdi_file(uid).read_text()

    def marks(self):
        return self.claims.read_text().count('"lostPipe":true')

    def remove_mps(self, config=WHOLE):
        self.node.write_config(config)
        eventually(lambda: not self.has_pipe(), "the claim has lost its pipe")

    def until_healed(self):
        eventually(lambda: self.entries() == self.original and SHARES[3] in self.dra.devices()
                   and not self.dra.taints(), "the claim has its pipe and limits, and all shares are allocatable")

    def until_listed(self, pipe):
        file = self.node.kubelet_dir / ".ndp-holders"
        holder = {"uid": "a", "gpu": self.node.uuid(0), "pipe": pipe}
        eventually(lambda: holder in json.loads(file.read_text())["holders"], f"the claim is listed with '{pipe}'")

    def until_mode(self, mode):
        eventually(lambda: self.mps.modes() == [mode], f"the GPU has the compute mode {mode}", pause=0.1)


@pytest.fixture
def scene(node):
    made = Scene(node)
    with contextlib.closing(made.mps):
        made.begin()
        yield made


@pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("mistake", [WHOLE, SLICED], ids=["whole", "time-sliced"])
def test_the_claim_regains_its_pipe_and_its_gpu_keeps_the_default_mode(scene, node, mistake, restart):
    assert not scene.marks()
    scene.remove_mps(mistake)
    assert scene.marks() == 2
    assert limits(scene.dra, f"a-{SHARES[0]}") == ({node.uuid(0): 10240} if mistake is SLICED else {})
    assert scene.dra.prepare("a") == scene.prepared and scene.marks() == 2
    if restart:
        scene.plugin.kill()
        scene.serve(MPS)
    else:
        node.write_config(MPS)
    scene.until_healed()
    assert scene.dra.prepare("a") == scene.prepared
    assert isinstance(scene.dra.prepare("b", SHARES[2]), list) and scene.has_pipe("b")
    scene.until_listed("")
    scene.until_mode(DEFAULT)
    scene.dra.unprepare("a")
    scene.until_mode(EXCLUSIVE)
    assert isinstance(scene.dra.prepare("a", *SHARES[:2]), list)
    scene.until_listed(GPU)
    assert not scene.marks()


def test_the_pipe_waits_for_the_daemon_and_a_time_sliced_neighbor_gets_none(scene, node):
    scene.remove_mps(SLICED)
    assert isinstance(scene.dra.prepare("sliced", SHARES[2]), list)
    scene.mps.close()
    node.write_config(MPS)
    eventually(lambda: scene.plugin.conditions(reason="MpsNotReady"), "MPS is configured")
    assert not scene.has_pipe()
    scene.mps.start()
    eventually(scene.has_pipe, "the claim has regained its pipe")
    assert isinstance(scene.dra.prepare("b", SHARES[3]), list) and scene.has_pipe("b") and not scene.has_pipe("sliced")
    scene.dra.unprepare("sliced")
    scene.dra.unprepare("b")
    scene.until_healed()


def test_the_claim_stays_listed_while_its_cdi_file_is_missing(scene, node):
    scene.remove_mps(SLICED)
    assert isinstance(scene.dra.prepare("b", SHARES[2]), list)
    file = node.kubelet_dir / ".ndp-holders"
    eventually(lambda: '"b"' in file.read_text(), "both claims are listed")
    scene.plugin.stop()
    scene.dra.cdi_file("a").unlink()
    scene.dra.cdi_file("a").mkdir()  # keeps the plugin from restoring the file
    scene.serve(MPS)
    scene.dra.unprepare("b")
    eventually(lambda: '"b"' not in file.read_text(), "the new instance has listed the holders")
    assert json.loads(file.read_text())["holders"] == [{"uid": "a", "gpu": node.uuid(0), "pipe": ""}]


@pytest.mark.parametrize("is_sliced", [True, False], ids=["time-sliced", "mps"])
def test_a_new_instance_restores_a_deleted_cdi_file_with_or_without_its_pipe(scene, node, is_sliced):
    if is_sliced:
        scene.remove_mps(SLICED)
        scene.dra.unprepare("a")
        eventually(lambda: '"a"' not in (node.kubelet_dir / ".ndp-holders").read_text(), "no claim is listed")
        assert isinstance(scene.dra.prepare("a", *SHARES[:2]), list)
        scene.until_listed("")
        node.write_config(MPS)
        eventually(lambda: scene.mps.served() and scene.plugin.conditions(reason="MixedSharing"), "MPS is ready")
        assert limits(scene.dra, f"a-{SHARES[0]}") == {node.uuid(0): 10240} and not scene.marks()
    scene.plugin.kill()
    shutil.rmtree(node.dir / "cdi")
    scene.serve(MPS)
    eventually(scene.dra.cdi_file("a").exists, "the file is restored")
    assert scene.has_pipe() != is_sliced and not scene.marks()
    assert limits(scene.dra, f"a-{SHARES[0]}") == {}  # only the file had the claim's last limit
    assert is_sliced or scene.entries() == scene.original
    scene.until_listed("" if is_sliced else GPU)
    assert scene.mps.modes() == [DEFAULT if is_sliced else EXCLUSIVE]
    scene.dra.unprepare("a")
    scene.until_mode(EXCLUSIVE)


def test_a_claim_regains_the_pipe_that_it_lost_with_its_cdi_file(scene, node):
    with scene.mps.client():
        scene.plugin.kill()
        shutil.rmtree(node.dir / "cdi")
        scene.serve(WHOLE)
        eventually(scene.dra.cdi_file("a").exists, "the file is restored")
        assert not scene.has_pipe() and scene.marks() == 2
        scene.until_mode(DEFAULT)
        node.write_config(MPS)
        scene.until_healed()


def test_a_reboot_clears_the_key(scene, node):
    scene.remove_mps()
    scene.plugin.kill()
    scene.mps.close()
    shutil.rmtree(node.dir / "cdi")
    node.sim("boot")
    scene.begin()
    assert not scene.marks()
    scene.until_mode(EXCLUSIVE)


def test_the_key_stays_in_memory_while_it_cannot_be_stored_and_after_it_is_dropped(scene, node):
    with (node.kubelet_dir / ".ndp-claims.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        scene.remove_mps()
        node.write_config(MPS)
        scene.until_healed()
        without_key = scene.claims.read_text()
        assert not scene.marks()
    eventually(lambda: scene.marks() == 2, "the key is stored")
    (node.dir / "claims").write_text(without_key)
    (node.dir / "claims").replace(scene.claims)
    eventually(lambda: scene.marks() == 2, "the key is stored again")


def test_without_the_key_the_claim_counts_as_time_sliced(scene):
    scene.remove_mps()
    scene.until_listed("")
    scene.plugin.stop()
    scene.claims.write_text(scene.claims.read_text().replace(',"lostPipe":true', ""))
    scene.serve(MPS)
    eventually(scene.mps.served, "MPS is ready")
    eventually(lambda: scene.plugin.conditions(reason="MixedSharing") and not scene.dra.taints(), "MPS shares the GPU")
    assert not scene.has_pipe()


@pytest.mark.parametrize("release", [pytest.param(contextlib.nullcontext, id="this"),
                                     pytest.param(last_release, id="last", marks=with_last_release)])
def test_another_instance_without_the_mps_mount_removes_the_pipe(scene, node, release):
    other = Dra(node, "other")
    (node.dir / "other.yaml").write_text(json.dumps({"version": "v1"} | WHOLE))
    with release():
        other.serve(f"--config-file={node.dir}/other.yaml")
    eventually(lambda: not scene.has_pipe(), "the newer instance has removed the pipe")
    other.plugin.stop()
    scene.until_healed()
    assert scene.marks() == 2
    scene.until_mode(DEFAULT)


@with_last_release
def test_the_last_release_reads_a_claim_with_the_key(scene, node):
    scene.remove_mps()
    node.write_config(MPS)
    scene.until_healed()
    scene.plugin.stop()
    assert scene.marks() == 2
    for entry in scene.original:  # the last release also limits two of four shares of a Hopper GPU
        env = entry["containerEdits"]["env"]
        env[env.index("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=100")] = "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=50"
    with last_release():
        scene.serve(MPS)
    scene.until_healed()
    assert scene.dra.prepare("a") == scene.prepared
