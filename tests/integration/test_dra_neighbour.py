"""No GPU is changed while NVIDIA's DRA driver runs: it could prepare a claim for that GPU at any moment."""

import json
import time

import pytest

from support.sim.both_apis import listening
from support.sim.dra import Dra
from support.sim.mig_layouts import CHANGES, MIG, config, diff, profiles, until_condition, up
from support.sim.node import eventually
from support.sim.reset import ONE_RESET, said
from support.sim.smi import Smi

WAITS = "until no other GPU plugin runs"


@pytest.mark.long
def test_a_reset_waits_for_it(node):
    up(node, gpus=2)
    (node.dir / "plugins_registry").mkdir()
    smi = Smi(node)
    # The other driver of NVIDIA's chart hands out no GPUs.
    with listening(node, "plugins_registry/compute-domain.nvidia.com-reg.sock"):
        plugin = node.start_plugin()
        node.wait_for(allocatable=2)
        with listening(node):
            assert WAITS in said(node, "1", "--dry-run")
            said(node, "1", "--no-wait", ok=True)
            until_condition(plugin, "ResetWaits", WAITS)
            assert not smi.calls()
        eventually(lambda: smi.calls() == ONE_RESET, "the GPU is reset", pause=0.1)
        node.wait_for(allocatable=2)


@pytest.mark.long
def test_a_layout_waits_for_it(node):
    up(node)
    (node.dir / "plugins_registry").mkdir()
    with listening(node):
        plugin = node.start_plugin(config=config("all-3g.40gb"))
        until_condition(plugin, "MigChangePending", WAITS)
        assert WAITS in diff(node, config("all-1g.10gb"))
        assert not CHANGES & set(node.calls())
    node.wait_for(MIG + "3g.40gb", allocatable=2)


@pytest.mark.long
def test_after_a_takeover_a_layout_waits_until_the_scheduler_has_had_the_taint(node):
    up(node)
    dra = Dra(node, published="the slices of the other driver")
    (dra.agent / "mig.json").write_text('{"version": 1, "labels": {}}')
    with listening(node):
        plugin = dra.start("--api=dra", config=config("all-3g.40gb"))
        until_condition(plugin, "MigChangePending", WAITS)
    dra.register()
    eventually(dra.taints, "the plugin wants the taint")
    # Claims in flight get 10 s, and nothing shows that those have passed.
    time.sleep(12)
    assert profiles(node) == [None]
    dra.say()
    eventually(lambda: profiles(node) == [["3g.40gb", "3g.40gb"]], "the layout changes", pause=0.5)


def test_after_leaving_dra_a_restarted_plugin_does_not_answer_for_another_drivers_claim(node):
    """The other driver has the same name, and is down. Only it may report its claim as unprepared."""
    node.up("pcie-t4", "--gpus", "2")
    node.start_kubelet()
    old = Dra(node)
    old.serve()
    old.say(api="device-plugin")
    node.wait_for(allocatable=2)
    old.plugin.stop()
    node.wait_for(allocatable=0)
    claim = {"ClaimUID": "theirs", "PodUIDs": {"uid-theirs": {}}, "DriverState": {"gpu.nvidia.com": {}}}
    (node.dir / "pods").mkdir(exist_ok=True)
    (node.dir / "dra_manager_state").write_text(json.dumps({"Data": json.dumps({"ClaimInfoStateList": [claim]})}))
    new = Dra(node, "new", api="device-plugin")
    plugin = new.start("--api=dra")
    eventually(lambda: plugin.get("/readyz")[0] == 200, "the new pod is ready")
    assert not list(new.registry.glob("*.sock"))
