"""Stored claims are compared with the API server and the kubelet. holders/claim_step_test.cc has the single rules."""

import shutil

import pytest

from support.sim.both_apis import claims, healthy, listening, prepare_as_nvidia, up
from support.sim.claims import prepared, serve
from support.sim.dra import Dra, results
from support.sim.mig_layouts import until_condition
from support.sim.node import eventually

STALE = ["unhealthy=StaleClaim:NoSchedule"]


@pytest.mark.long
def test_after_a_reset_of_the_node_the_first_pod_gets_the_gpu_of_an_old_file(node):
    dra = up(node)
    prepare_as_nvidia(dra, "old", "gpu-0")
    plugin = dra.serve()
    assert dra.prepare("new", "gpu-0") == prepared("new", "gpu-0") and not dra.cdi_file("old").exists()
    assert claims(plugin) == [["ns/new"], [], []]
    eventually(lambda: not dra.taints(), "no device is withheld")


@pytest.mark.long
def test_a_device_in_doubt_is_withheld_until_an_operator_forgets_the_claim(node):
    dra, plugin = serve(node)  # no kubelet can be asked
    dra.prepare("old", "gpu-0")
    call = dra.call("Prepare", "new")
    dra.answer(new={"results": results("gpu-0")})
    dra.answer(old={"error": "not found", "absent": "gone"})
    assert "`ndp forget --force old`" in until_condition(plugin, "StaleClaim", "the claim old ")["nextStep"]
    eventually(lambda: dra.taints() == {"gpu-0": STALE}, "only its device is withheld")
    assert "it has ns/old" in node.ndp("forget", "other", ok=False)
    assert "`ndp health forget 0`" in node.ndp("forget", "0", ok=False)
    assert "not known whether the claim ns/old is still in use" in node.ndp("forget", "old", ok=False)
    node.ndp("forget", "--force", "old", f"--cdi-spec-dir={node.dir / 'cdi'}")
    assert call.outcomes() == {"new": prepared("new", "gpu-0")} and not dra.cdi_file("old").exists()
    eventually(lambda: not dra.taints(), "it is offered again")


@pytest.mark.long
def test_the_gpu_of_an_old_file_is_withheld_before_a_pod_meets_it_if_no_kubelet_answers(node):
    node.up("dgx-h100", "--gpus", "2")
    dra = Dra(node)
    prepare_as_nvidia(dra, "old", "gpu-0")
    plugin = dra.serve()
    eventually(lambda: dra.taints() == {"gpu-0": STALE}, "its device is withheld")
    assert "waiting for a pod" not in node.ndp("status")
    node.ndp("forget", "--force", "old", f"--cdi-spec-dir={node.dir / 'cdi'}")
    eventually(lambda: not dra.taints(), "it is offered again")
    assert "has removed a claim" in plugin.log()


@pytest.mark.long
def test_a_refusal_frees_no_gpu(node):
    dra = up(node)
    plugin = dra.serve()
    dra.prepare("job", "gpu-0")
    with listening(node):
        eventually(lambda: not dra.socket.exists(), "it leaves")
    dra.register()
    dra.answer(job={"error": "403 Forbidden"})
    dra.question("job")  # it asks again
    assert claims(plugin) == [["ns/job"], [], []] and dra.cdi_file("job").exists()


def test_cleanup_leaves_the_claims_of_nvidias_driver(node):
    dra = up(node)
    prepare_as_nvidia(dra, "theirs", "gpu-0")
    plugin = dra.serve()
    dra.prepare("ours", "gpu-1")
    plugin.stop()
    cleanup = ["cleanup", f"--cdi-spec-dir={node.dir / 'cdi'}"]
    assert "ns/ours is still prepared" in node.ndp(*cleanup, ok=False)
    node.ndp(*cleanup, "--force")
    assert dra.cdi_file("theirs").exists() and not dra.cdi_file("ours").exists()


@pytest.mark.long
def test_a_monitor_gets_the_gpus_that_exist_and_keeps_none_from_the_device_plugin(node):
    dra = up(node)
    dra.serve("--dra-admin-access")
    assert dra.prepare("monitor", "gpu-0", "gpu-1", "gpu-9", adminAccess=True) == prepared("monitor", "gpu-0", "gpu-1")
    dra.say(api="device-plugin")
    eventually(lambda: len(healthy(node)) == 3, "all GPUs are offered", pause=0.1)


def test_the_registry_is_found_in_the_root_of_k0s(node):
    node.up("dgx-h100", "--gpus", "2")
    plugins = node.dir / "kubelet/device-plugins"
    dra = Dra(node)
    shutil.rmtree(dra.registry)
    dra.registry = node.dir / "k0s/kubelet/plugins_registry"
    for folder in plugins, dra.registry:
        folder.mkdir(parents=True)
    dra.serve(f"--kubelet-socket={plugins}/kubelet.sock")
    assert dra.prepare("a", "gpu-0") == prepared("a", "gpu-0")


def test_forget_suggests_the_command_for_a_gpu(node):
    node.up("dgx-h100")
    for gpu in "3", "all", node.uuid(3), "0000:1b:00.0":
        assert f"run `ndp health forget {gpu}`" in node.ndp("forget", gpu, ok=False)
    for claim in "team/train", "12345678-0000-4000-8000-123456789012":
        assert node.ndp("forget", claim, ok=False).strip() == "ndp forget: this node has no claims"
