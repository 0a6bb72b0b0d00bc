"""ndp without --host-root, in a pod whose root is not an overlay, on a host whose root is one, and in a chroot."""

import contextlib
import json

import pytest

from support.privileges import needs_root
from support.sim.container import PLUGINS, Containers
from support.sim.node import LIMIT_S, UnixHttp, eventually, quick
from support.sim.node_kinds import KINDS


@pytest.fixture
def containers(node):
    with contextlib.closing(Containers(node)) as made:
        yield made


def start(containers, command, mounts):
    node = containers.node
    node.start_kubelet()
    node.write_config(quick())
    return containers.start(["ndp", command, "--config-file=/test/config.yaml", "--listen-address=/test/web"],
                            {PLUGINS: node.kubelet_dir, "/test": node.dir} | mounts, {})


def status(node):
    with contextlib.closing(UnixHttp(node.dir / "web")) as connection:
        connection.request("GET", "/status.json")
        return json.load(connection.getresponse())


@pytest.mark.parametrize("command", ["device-plugin", "observe"])
def test_a_pod_without_an_overlay_exits_when_its_injected_driver_is_gone(node, containers, command):
    node.up("pcie-t4")
    process = start(containers, command, {})
    eventually(lambda: len(status(node)["gpus"]) == 4, "it has the GPUs")
    node.sim("driver gone")
    assert process.wait(LIMIT_S) == 1
    assert "new container" in (node.dir / "ndp.log").read_text()


@needs_root
def test_on_a_host_with_an_overlay_the_service_queries_the_runtime(node, containers):
    KINDS["k3s with the toolkit"].up(node)
    (node.root / "run/systemd/system").mkdir(parents=True)
    containers.on_overlay = True
    start(containers, "service", {"/run": node.root / "run"})
    eventually(lambda: "containerd" in str(status(node)["deviceList"]), "it knows the runtime")


@needs_root
def test_the_selftest_passes_in_a_chroot(node, containers):
    node.up("pcie-t4", "--gpus", "1")
    done = containers.run(["ndp", "selftest", f"--driver-root-ctr-path={node.root}"], {str(node.root): node.root}, {})
    assert done.returncode == 0 and "in a container" in done.stdout, done.stdout
