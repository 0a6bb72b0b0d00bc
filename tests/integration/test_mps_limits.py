"""MPS limits that are not in force, and servers that run. tests/driver has what works with NVIDIA's programs."""

import os
import pathlib

import pytest

from support.sim.mps import Mps
from support.sim.node import GPU, eventually


def config(replicas=4):
    return {"health": {"polling": {"interval": "200ms"}},
            "sharing": {"mps": {"resources": [{"name": GPU, "replicas": replicas}]}}}


@pytest.fixture
def mps(node):
    made = Mps(node)
    yield made
    made.close()


def serve(mps):
    plugin = mps.start_plugin(config())
    mps.start()
    mps.node.wait_for(allocatable=8)
    return plugin


def test_a_limit_that_is_dropped_silently_is_a_condition(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    dropped = node.dir / "dropped"
    dropped.write_text("set_default_device_pinned_mem_limit 1\n")
    wrapper = node.dir / "nvidia-cuda-mps-control"
    program = node.root / "usr/bin" / wrapper.name
    wrapper.write_text(f'#!/bin/sh\n[ $# = 0 ] || exec {program} "$@"\ngrep -vf {dropped} | {program}\n')
    wrapper.chmod(0o755)
    mps.env["PATH"] = f"{node.dir}:{os.environ['PATH']}"
    plugin = serve(mps)
    assert plugin.conditions("1 of 2 GPUs", reason="MpsLimitRefused", blocks=False)
    dropped.write_text("set_active_thread_percentage\n")
    eventually(lambda: not plugin.conditions("Mps"), "the limit is set")
    with mps.client():
        node.write_config(config(replicas=2))
        eventually(lambda: plugin.conditions("25.0 % instead of 50 % on server", reason="MpsLimitRefused"),
                   "the server's limit is read back")


def test_clients_with_earlier_limits_are_named(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    plugin = serve(mps)
    with mps.client():
        node.write_config(config(replicas=8))
        eventually(lambda: plugin.conditions(str(os.getpid()), reason="MpsOldLimits", blocks=False), "it is named")
    eventually(lambda: not plugin.conditions("Mps"), "it has ended")


def test_gpus_before_volta_have_no_limits(node, mps):
    t4 = pathlib.Path(__file__).parents[2] / "sim/profiles/pcie-t4.yaml"
    profile = node.dir / "pascal.yaml"
    profile.write_text(t4.read_text().replace('"7.5"', '"6.1"'))
    node.up(str(profile), "--gpus", "2")
    assert serve(mps).conditions("before Volta", reason="MpsLimitRefused", blocks=False)


def test_a_server_that_starts_ends_the_condition(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    # As on Ubuntu, the node's C library is next to libcuda. The programs must not load it.
    next(node.root.glob("usr/lib/*/libcuda.so.1")).with_name("libc.so.6").write_text("not the image's")
    mps.simulate("no-gpu")
    plugin = serve(mps)
    with mps.client():
        eventually(lambda: plugin.conditions(reason="MpsServerFailed"), "it has failed")
    eventually(lambda: mps.modes() == [0, 0], "the next server can start beside another process", pause=0.1)
    mps.simulate("")
    with mps.client():
        eventually(lambda: not plugin.conditions("Mps"), "it works")
    eventually(lambda: mps.modes() == [3, 3], "the GPUs are exclusive again", pause=0.1)


def test_a_server_that_does_not_start_leaves_the_mode_of_other_resources(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    mps.simulate("no-gpu")
    two = config() | {"flags": {"plugin": {"enableResourceNaming": True}}}
    two["sharing"]["mps"]["resources"].append({"name": GPU, "replicas": 4, "devices": [1], "rename": f"{GPU}.other"})
    node.write_config(two)
    mps.start()
    eventually(mps.served, "MPS runs")
    with mps.client():
        eventually(lambda: mps.modes() == [0, 3], "only its GPU has the default mode", pause=0.1)


def test_a_server_skips_only_the_faulty_gpu(node, mps):
    node.up("dgx-h100")
    mps.simulate("faulty-gpu")
    mps.env["CUDA_VISIBLE_DEVICES"] = "0,1"  # must not reach the server
    plugin = mps.start_plugin(config(), capacity=32)
    mps.start()
    node.wait_for(allocatable=32)
    with mps.client():
        warning = str(eventually(lambda: plugin.conditions("7 of 8 GPUs", blocks=False), "it warns"))
    assert "faulty GPU" in warning and "newer driver" not in warning


def test_a_killed_server_is_a_warning_and_a_change_of_user_is_not(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    mps.simulate("one-user")
    plugin = serve(mps)
    with mps.client(user=1000) as first, mps.client() as second:
        first.close()
        eventually(lambda: mps.log_path.read_text().count("NEW SERVER") == 2, "root gets a new server")
        assert "MpsServerFailed" not in mps.log_path.read_text()
        second.sendall(b"kill\n")
        eventually(lambda: plugin.conditions("was killed", reason="MpsServerFailed"), "it warns")
    assert not plugin.conditions(blocks=True) and mps.modes() == [3, 3]
    with mps.client():
        eventually(lambda: not plugin.conditions(reason="MpsServerFailed"), "the new server clears the warning")


def test_release_says_that_mps_can_block_a_reset(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    serve(mps)
    assert "MPS server" in node.ndp("release")
