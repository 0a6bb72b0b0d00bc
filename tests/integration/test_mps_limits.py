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
    mps.simulate("")
    with mps.client():
        eventually(lambda: not plugin.conditions("Mps"), "it works")


def test_release_says_that_mps_can_block_a_reset(node, mps):
    node.up("pcie-t4", "--gpus", "2")
    serve(mps)
    assert "MPS server" in node.ndp("release")
