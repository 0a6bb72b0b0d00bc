"""ndp asks real containerds, started as distributions start them. The stand-in of the other tests must agree.

NDP_UPDATE_GOLDEN=1 records the answers from which the stand-in starts.
"""

import contextlib
import dataclasses
import json
import os
import shlex
import subprocess

import pytest

from support.containers.node import PROGRAMS
from support.sim.dra import Call, fields, text
from support.sim.node import eventually, node, signal
from support.sim.node_kinds import CDI, CONFIG, CONTAINERD, KINDS, TOOLKIT, containerd, k3s, put, rke2, running
from support.sim.runtime import ANSWERS, stop_runtimes

__all__ = ["node"]

CONTAINERDS = {"1.6": PROGRAMS.parent / "bookworm/usr/bin/containerd",
               "1.7": PROGRAMS.parent / "trixie/usr/bin/containerd", "2.4": PROGRAMS / "containerd"}
PASSWORD = "s3cret-of-the-registry"
ON = containerd(2, nvidia="/usr/bin", more="enable_cdi = true")


def kubeadm(settings):
    return {CONTAINERD: "", CONFIG: settings, **running("2.4")}


def up(node, version, files):
    dataclasses.replace(KINDS["k3s with the toolkit"], files=files | TOOLKIT | {"proc/700/version": version}).up(node)
    node.start_kubelet()


def config_of(socket):
    answers = Call(socket, "/runtime.v1.RuntimeService/Status", bytes([1 << 3, 1])).messages
    return next((json.loads(text(entry, 2)) for answer in answers for entry in fields(answer, 2)
                 if text(entry, 1) == "config"), None)


@contextlib.contextmanager
def real_containerd(node, serves_cri=True):
    """In the place of the stand-in, with the directories of the simulated node."""
    (socket,) = node.root.glob("run/**/containerd.sock")
    stop_runtimes(node.root)
    script = ""
    for folder in "run", "var/lib", "opt", "etc":
        (node.root / folder).mkdir(parents=True, exist_ok=True)
        script += f"mount -n --bind {node.root / folder} /{folder}\n"
    arguments = (node.root / "proc/700/cmdline").read_text().split("\0")[1:-1]
    script += shlex.join(["exec", str(CONTAINERDS[(node.root / "proc/700/version").read_text()]), *arguments])
    with (node.dir / "containerd.log").open("ab") as log:
        process = subprocess.Popen(["unshare", "--mount", "--net", "sh", "-ec", script], stdout=log, stderr=log)
    try:
        yield eventually(lambda: config_of(socket) or not serves_cri, "containerd answers")
    finally:
        process.terminate()
        process.wait(60)


def start(node):
    plugin = node.start_plugin("--device-list-strategy=auto", f"--cdi-spec-dir={node.root}/run/cdi", env={"V": "5"})
    eventually(lambda: plugin.status()["deviceList"], "it has decided")
    return plugin


@pytest.mark.parametrize("version", CONTAINERDS)
def test_the_recorded_answers_are_those_of_containerd(node, version):
    up(node, version, kubeadm("version = 2\n"))
    file = ANSWERS / f"containerd-{min(version, '2')}.json"
    with real_containerd(node) as config:
        if os.environ.get("NDP_UPDATE_GOLDEN"):
            file.write_text(json.dumps(config) + "\n")
        assert config == json.loads(file.read_text())


@pytest.mark.parametrize(("version", "files", "strategy"), [
    pytest.param("1.6", kubeadm(ON), "driver-mounts", id="kubeadm 1.6"),
    pytest.param("1.7", kubeadm(ON), CDI, id="kubeadm 1.7"),
    pytest.param("2.4", kubeadm(containerd(3, "nvidia", "/usr/bin")), CDI, id="kubeadm 2"),
    pytest.param("2.4", kubeadm(containerd(3, more="cdi_spec_dirs = ['/other']")), "driver-mounts", id="a directory"),
    pytest.param("1.7", kubeadm('version = 2\n[plugins]\n"io.containerd.grpc.v1.cri" = {enable_cdi = true}\n'), CDI,
                 id="an inline table"),
    pytest.param("1.7", k3s(2), "driver-mounts", id="k3s 1.7"),
    pytest.param("2.4", k3s(3), CDI, id="k3s 2"),
    pytest.param("1.7", rke2(2), "driver-mounts", id="RKE2 1.7"),
    pytest.param("2.4", rke2(3), CDI, id="RKE2 2")])
def test_ndp_learns_the_same_from_containerd_and_from_the_stand_in(node, version, files, strategy):
    up(node, version, files)
    of_stand_in = start(node).status()["deviceList"]
    node.plugins[0].stop()
    with real_containerd(node):
        of_real = start(node).status()["deviceList"]
    assert of_real == of_stand_in
    assert (of_real["strategy"], of_real["needs"][0]["met"]) == (strategy, True)


def test_the_containerd_of_docker_tells_nothing(node):
    up(node, "2.4", kubeadm('disabled_plugins = ["cri"]\n'))
    with real_containerd(node, serves_cri=False):
        chosen = start(node).status()["deviceList"]
    assert (chosen["strategy"], chosen["needs"][0].get("met")) == ("driver-mounts", None)


def test_an_edit_counts_from_the_restart_and_a_password_is_kept_nowhere(node):
    login = f'[plugins."io.containerd.grpc.v1.cri".registry.configs.example.auth]\npassword = "{PASSWORD}"\n'
    up(node, "1.7", kubeadm(ON + login))
    with real_containerd(node) as config:
        assert PASSWORD in json.dumps(config)
        put(node.root, {CONFIG: containerd(2)})
        plugin = start(node)
        said = plugin.get("/status.json")[1] + node.ndp("doctor", f"--host-root={node.root}")
    plugin.signal(signal.SIGHUP)
    eventually(lambda: "no setting has changed" in plugin.log(), "it has looked at the node again")
    assert plugin.status()["deviceList"]["strategy"] == CDI
    stored = "".join(file.read_text() for file in node.kubelet_dir.glob(".ndp*") if file.is_file())
    assert PASSWORD not in said + plugin.log() + stored
    (node.root / CONTAINERD).touch()
    with real_containerd(node):
        eventually(lambda: "CDI is off" in plugin.status()["deviceList"]["why"], "it follows")
