"""What the release workflow checks on macOS. It needs only the plugin and a kubectl."""

import pathlib
import subprocess
import tempfile
import threading

import pytest

from support.api.fleet import Fleet, kubectl
from support.api.migration import Plan, put
from support.api.nvidia_shapes import plain_manifest
from support.sim.node import BIN, LIMIT_S, eventually


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path, with_kubectl=True)
    fleet.add_node("n1")
    yield fleet
    fleet.api.stop()


def test_the_overview_and_why(fleet):
    fleet.add_node("n2", healthy=7)
    fleet.add_pod("ml/p", gpus=0)
    assert {name: node["broken"] for name, node in fleet.nodes().items()} == {"n1": 0, "n2": 1}
    assert fleet.run("why", "ml/p").startswith("ml/p: no container")


def test_migrate(fleet):
    put(fleet, plain_manifest())
    assert Plan(fleet).commands[0].startswith("helm ")


def test_a_piped_kubeconfig_is_refused(fleet):
    kubeconfig = fleet.api.kubeconfig.read_text()
    assert "expected the path of a regular file" in fleet.run("--kubeconfig=/dev/stdin", stdin=kubeconfig, status=1)
    fleet.env["KUBECONFIG"] = "/dev/fd/0"
    assert "expected the path of a regular file" in fleet.run(stdin=kubeconfig, status=1)
    assert not fleet.seen


def test_it_needs_kubectl_or_oc(fleet):
    (fleet.folder / "bin/kubectl").unlink()
    assert "needs kubectl or oc in PATH" in fleet.run(status=1)


@pytest.mark.parametrize("killed", [False, True])
def test_the_proxy_is_private_and_exits_with_the_plugin(fleet, killed):
    # The script's inner shell survives the plugin, and records the exit of the proxy.
    wrapper = fleet.folder / "bin/kubectl"
    wrapper.unlink()
    wrapper.write_text(f'#!/bin/sh\ntrap "" PIPE\n("{kubectl()}" "$@"; : >"$HOME/$1-exited")\nexit\n')
    wrapper.chmod(0o755)
    answer = threading.Event()
    fleet.intercept = lambda _: not answer.wait(2 * LIMIT_S)
    # pytest's directories are too long for the path of a socket.
    with (tempfile.TemporaryDirectory(dir="/tmp") as parent,
          subprocess.Popen([BIN / "kubectl-ndp"], env=fleet.env | {"TMPDIR": parent}) as plugin):
        eventually(lambda: fleet.seen, "the plugin has sent a request")
        (directory,) = pathlib.Path(parent).iterdir()
        assert directory.stat().st_mode & 0o777 == 0o700
        assert [entry.is_socket() for entry in directory.iterdir()] == [True]
        if killed:
            plugin.kill()
        else:
            answer.set()
        eventually((fleet.folder / "proxy-exited").exists, "the proxy has exited")
        eventually(lambda: not directory.exists(), "the directory is removed")
        answer.set()
