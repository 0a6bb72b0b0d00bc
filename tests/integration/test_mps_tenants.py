"""What one pod that uses MPS can learn about the node and its neighbours, or do to them."""

import json
import shutil
import subprocess
import sys

import pytest

from support.api.agent import NODE, agent
from support.api.conditions import BOTH
from support.sim.last_release import last_release, with_last_release
from support.sim.mps import Mps
from support.sim.node import GPU, eventually, quick

__all__ = ["agent"]

MARKER = "marker-of-the-node"
# Its name and its root are those that a pod has chosen. A link in that root resolves in the reader's root.
IN_OWN_ROOT = f"""import os, sys
open("/proc/self/comm", "w").write("{MARKER[:15]}")
os.chroot(sys.argv[1])
print(flush=True)
sys.stdin.read()
"""
AS_ROOT = ("unshare", "--map-root-user")


def mps(replicas=4, **health):
    return quick(**health) | {"sharing": {"mps": {"resources": [{"name": GPU, "replicas": replicas}]}}}


@pytest.fixture
def daemon(node, agent):
    """With the agent. The test starts the plugin and the MPS pod."""
    node.up("dgx-h100", "--gpus", "2")
    made = Mps(node)
    made.plugin_args.append(f"--agent-dir={agent.link.parent}")
    agent.start(*BOTH)
    yield made
    made.close()


def client_with_a_link(daemon):
    if not shutil.which("unshare") or subprocess.run([*AS_ROOT, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs user namespaces")
    marker, root = daemon.node.dir / "marker", daemon.node.dir / "container"
    marker.write_text(MARKER)
    (root / "etc").mkdir(parents=True)
    (root / "etc/hostname").symlink_to(marker)
    return daemon.client_process((*AS_ROOT, sys.executable, "-c", IN_OWN_ROOT, str(root)))


def cause_a_fault(node, agent, client):
    """Beside a pod that gets an event about it."""
    node.allocate(1, pod="neighbour")
    client.connection.sendall(b"fault\n")
    return agent.until_event("neighbour", "MpsNotReady", "a GPU fault has stopped MPS", "1 client")[2]


def places_with_marker(plugin, agent):
    places = {path: plugin.get(path)[1] for path in ("/", "/status.json", "/metrics", "/readyz")} | {
        "node.json": (agent.link.parent / "node.json").read_text(), "the Node": json.dumps(agent.api.objects[NODE]),
        "the plugin's log": plugin.log(), "the changes": (agent.node.kubelet_dir / ".ndp-changes").read_text()}
    return [name for name, text in places.items() if MARKER[:15] in text]


def test_a_link_in_a_client_shows_no_file_of_the_node(node, agent, daemon):
    plugin = daemon.start_plugin(mps())
    daemon.start()
    node.wait_for(allocatable=8)
    with client_with_a_link(daemon) as client:
        assert f"1 client: {client.pid} (pod " in cause_a_fault(node, agent, client)
        assert not places_with_marker(plugin, agent)
        assert MARKER[:15] not in str(agent.events()) + daemon.log_path.read_text()


def test_stored_changes_lose_the_clients_that_an_earlier_release_has_named(node):
    plugin = node.serve()
    stored = node.kubelet_dir / ".ndp-changes"
    eventually(stored.exists, "the changes are stored")
    plugin.stop()
    content = json.loads(stored.read_text())
    kept = ["it waits for 1 client: 7 (pod unknown)", "fenced: slow for 2 clients in the lab"]
    old = f"cleared: it waits for 2 clients: 7 (sh in {MARKER}), 8 (sh in b)"
    content["changes"] = [content["changes"][0] | {"text": text} for text in [old, *kept]]
    stored.write_text(json.dumps(content))
    plugin = node.start_plugin()
    eventually(lambda: {"cleared: it waits for 2 clients", *kept} <= {
        each["text"] for each in plugin.status()["recentChanges"]}, "the changes are read")
    eventually(lambda: MARKER not in stored.read_text(), "the file is rewritten")
    assert MARKER not in plugin.get("/")[1] + plugin.get("/status.json")[1]


@with_last_release
def test_a_new_plugin_hides_what_the_last_release_has_shown(node, agent, daemon):
    with last_release():
        old = daemon.start_plugin(mps())
        daemon.start()
    node.wait_for(allocatable=8)
    with client_with_a_link(daemon) as client:
        cause_a_fault(node, agent, client)
        eventually(lambda: {"/", "the Node", "the changes"} <= set(places_with_marker(old, agent)), "it is shown")
        old.stop()
        plugin = node.start_plugin(*daemon.plugin_args, config=mps())
        eventually(lambda: plugin.conditions("have exited: 1 client") and not places_with_marker(plugin, agent),
                   "the new plugin has replaced every message")
        eventually(lambda: MARKER not in str(agent.events()), "the events are updated")
    node.wait_for(allocatable=8)
    assert not places_with_marker(plugin, agent)


@with_last_release
def test_the_last_plugin_works_with_the_new_mps_pod(node, agent, daemon):
    with last_release():
        plugin = daemon.start_plugin(mps())
    daemon.start()
    node.wait_for(allocatable=8)
    with client_with_a_link(daemon) as client:
        assert f"1 client: {client.pid} (pod " in cause_a_fault(node, agent, client)
        assert not places_with_marker(plugin, agent)
    node.wait_for(allocatable=8)
