"""Two pods with different settings share the CDI files. Containers get the limits of the one that serves."""

import json
import signal

import pytest

from support.sim import memory_limits as device_plugin
from support.sim.dra import Dra
from support.sim.node import eventually
from support.sim.shares import limits, memory, prepare, up

SHARES = "--dra-memory-shares"
RESCAN = "--rescan-interval=1s"
WITHOUT_HOOK = "--nvidia-cdi-hook-path=/opt/missing/nvidia-ctk"


def test_the_old_pod_leaves_the_limit_of_a_new_claim_alone(node):
    old, new = up(node), Dra(node, "agent2")
    old.serve(SHARES, WITHOUT_HOOK)
    assert limits(old, *prepare(old, "before", ("gpu-1", "1Gi"))) == {}
    new.serve(SHARES)
    for uid in "abcde":
        entries = prepare(new, uid, ("gpu-0", "10Gi"))
        eventually(lambda uid=uid: uid in memory(old.plugin), "the old pod knows the claim")
        assert limits(new, *entries) == {node.uuid(0): 10240}
    old.plugin.stop()
    eventually(lambda: limits(new, "before-gpu-1") == {node.uuid(1): 1024}, "a restart would get its limit")


def test_news_about_another_gpu_do_not_make_the_old_pod_write(node):
    old, new = up(node), Dra(node, "agent2")
    old.serve(SHARES, WITHOUT_HOOK, RESCAN)
    new.serve(SHARES)
    entries = prepare(new, "a", ("gpu-0", "10Gi"))
    eventually(lambda: memory(old.plugin), "the old pod knows the claim")
    new.plugin.process.send_signal(signal.SIGSTOP)  # or it would repair the file
    try:
        node.sim("gpu --gpu 1 --remove")
        eventually(lambda: old.plugin.conditions(reason="GpuMissing"), "the old pod has scanned")
        assert limits(new, *entries) == {node.uuid(0): 10240}
    finally:
        new.plugin.process.send_signal(signal.SIGCONT)


def test_two_pods_do_not_fight_over_the_file_of_a_missing_gpu(node):
    old, new = up(node), Dra(node, "agent2")
    old.serve(SHARES)
    new.serve(SHARES, RESCAN)
    prepare(new, "a", ("gpu-1", "10Gi"))
    file, text = new.cdi_file("a"), new.cdi_file("a").read_text()
    eventually(lambda: memory(old.plugin, 1), "the old pod knows the claim")
    old.plugin.process.send_signal(signal.SIGSTOP)
    try:
        node.sim("gpu --gpu 1 --remove")
        eventually(lambda: not file.exists(), "the new pod removes the file")
        file.write_text(text)  # as an old pod does that still sees the GPU
        prepare(new, "b", ("gpu-0", "1Gi"))
        assert file.exists()
    finally:
        old.plugin.kill()
    eventually(lambda: not file.exists(), "alone, the new pod has the last word")


def test_the_new_pod_restores_a_limit_that_another_program_has_removed(node):
    old, new = up(node), Dra(node, "agent2")
    old.serve(SHARES)
    new.serve(SHARES)
    entries = prepare(new, "a", ("gpu-0", "10Gi"))
    spec = json.loads(new.cdi_file("a").read_text())
    del spec["devices"][0]["containerEdits"]["hooks"]
    (node.dir / "cdi/.old").write_text(json.dumps(spec))
    (node.dir / "cdi/.old").rename(new.cdi_file("a"))
    eventually(lambda: limits(new, *entries) == {node.uuid(0): 10240}, "the limit is back")


@pytest.mark.parametrize("end", ["stop", pytest.param("kill", marks=pytest.mark.long)])
def test_claims_get_their_limits_back_after_a_rollback(node, end):
    old, new = up(node), Dra(node, "agent2")
    old.serve(SHARES)
    entries = prepare(old, "before", ("gpu-0", "10Gi"))
    new.serve(SHARES, WITHOUT_HOOK)
    entries += prepare(new, "meanwhile", ("gpu-1", "1Gi"))
    eventually(lambda: limits(new, *entries) == {}, "the files are those of the new pod")
    getattr(new.plugin, end)()
    eventually(lambda: limits(old, *entries) == {node.uuid(0): 10240, node.uuid(1): 1024}, "the limits are back")


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_shares_of_the_device_plugin_get_their_limit_back_after_a_rollback(node, end):
    def start(name, limit):
        file = node.dir / f"{name}.json"
        file.write_text(json.dumps({"version": "v1"} | device_plugin.config(memoryLimit=limit)))
        plugin = node.start_plugin(f"--config-file={file}", name=name)
        eventually(lambda: "GPU links read" in plugin.log(), "it has no more reason to write")
        return plugin

    def until_limit(mib):
        eventually(lambda: device_plugin.hooks_of(node, f"={node.uuid(0)}.x1")[0]["args"][4] == str(mib),
                   f"a share has {mib} MiB")

    device_plugin.up(node, "pcie-t4")
    start("old", "1Gi")
    node.wait_for(allocatable=16)
    until_limit(1024)
    new = start("new", "3Gi")
    eventually(lambda: new.get("/readyz")[0] == 200, "the new pod serves")
    until_limit(3072)
    getattr(new, end)()
    until_limit(1024)
