"""Folders are watched, so changes are noticed at once. If they cannot be watched, they are polled."""

import shutil
import subprocess

import pytest

from support import privileges
from support.sim.node import GPU, eventually


def mirror_nodes(node):
    """The folder /dev as the machine has it, also if device nodes can only be listed in dev.list."""
    privileges.note_branch()
    listed = {line.split()[0] for line in (node.dir / "root/dev.list").read_text().splitlines()}
    for number in range(8):
        file = node.dir / f"root/dev/nvidia{number}"
        if f"/dev/nvidia{number}" in listed:
            file.touch()
        else:
            file.unlink(missing_ok=True)


def test_a_device_node_that_comes_or_goes_starts_a_scan(node):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("gpu --gpu 1 --remove")
    mirror_nodes(node)
    node.start_kubelet()
    # Health checks would notice too.
    node.start_plugin("--rescan-interval=1h", env={"DP_DISABLE_HEALTHCHECKS": "all"})
    node.wait_for(capacity=2, allocatable=2)
    node.sim("gpu --gpu 1 --add")
    mirror_nodes(node)
    node.wait_for(capacity=3, allocatable=3)
    node.sim("gpu --gpu 1 --remove")
    mirror_nodes(node)
    node.wait_for(capacity=3, allocatable=2)
    assert node.unhealthy() == {node.uuid(1)}


@pytest.fixture
def no_inotify(node, monkeypatch):
    """Plugins of this test get no inotify instance until the returned function is called."""
    room = [shutil.which("unshare"), "--user", "--map-root-user", "sh", "-c",
            'echo 0 > /proc/sys/user/max_inotify_instances && exec "$@"', "sh"]
    if subprocess.run([*room, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("user namespaces cannot be made here")
    popen = subprocess.Popen

    def inside(command, **options):
        return popen([*room, *command] if "device-plugin" in command else command, **options)

    def lift(plugin):
        subprocess.run(["nsenter", "--user", "--preserve-credentials", f"--target={plugin.process.pid}", "sh", "-c",
                        "echo 100 > /proc/sys/user/max_inotify_instances"], check=True)

    monkeypatch.setattr(subprocess, "Popen", inside)
    return lift


@pytest.mark.long
def test_without_inotify_folders_are_polled_until_it_works_again(node, no_inotify):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("gpu --gpu 1 --remove")
    node.start_kubelet("1.34")
    plugin = node.start_plugin("--rescan-interval=1h", config={})
    node.wait_for(capacity=2, allocatable=2)
    assert plugin.conditions(reason="DirectoriesPolled")
    before = len(node.events("register"))
    node.do("restart")
    eventually(lambda: len(node.events("register")) > before, "it registers with the new kubelet")
    node.wait_for(capacity=2, allocatable=2)
    node.sim("gpu --gpu 1 --add")
    mirror_nodes(node)
    node.write_config({"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}})
    no_inotify(plugin)
    node.wait_for(allocatable=6)  # found by the poll that makes it work again
    eventually(lambda: not plugin.conditions(reason="DirectoriesPolled"), "the folders are watched again")
