"""Any order of start, stop and restart of kubelets and plugins ends with the right list."""

import json

import pytest

from support.sim.node import GPU, eventually


def registration(plugin):
    return plugin.status()["resources"][0]["registration"]


def until_registered(plugin):
    eventually(lambda: registration(plugin)["registered"], "it is registered")


def until_only_socket(node, plugin):
    """Sockets of registrations that have ended are removed."""

    def alone():
        found = [path.name for path in node.kubelet_dir.glob("nvidia-gpu-*.sock")]
        return found == [registration(plugin)["endpoint"]]

    eventually(alone, "one socket is left")


@pytest.mark.parametrize("like", ["1.34", "1.37"])
class TestOrders:
    @pytest.fixture(autouse=True)
    def machine(self, node):
        node.up("dgx-h100", "--gpus", "2")

    def test_kubelet_restart(self, node, like):
        """It starts after the plugin, is away for a while, and forgets everything."""
        plugin = node.start_plugin()
        eventually(lambda: "not registered" in plugin.get("/readyz")[1], "the plugin waits for a kubelet")
        assert plugin.get("/livez")[0] == 200
        node.start_kubelet(like)
        node.wait_for(capacity=2, allocatable=2)
        for leave_socket in (False, True):
            node.do("stop", leave_socket=leave_socket)
            eventually(lambda: plugin.get("/readyz")[0] == 503, "the loss is noticed")
            node.do("start")
            node.wait_for(capacity=2, allocatable=2)
        node.allocate(1, pod="old")
        node.do("restart", lose_checkpoint=True)
        node.wait_for(capacity=2, allocatable=2)
        node.allocate(2, pod="new")
        eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")
        until_only_socket(node, plugin)

    def test_plugin_restart(self, node, like):
        """Pods keep what they hold."""
        node.start_kubelet(like)
        plugin = node.start_plugin()
        node.wait_for(capacity=2, allocatable=2)
        held = node.allocate(1, pod="held")["devices"]
        for end in ("stop", "kill"):
            getattr(plugin, end)()
            plugin = node.start_plugin()
            until_registered(plugin)
            node.wait_for(capacity=2, allocatable=2)
        assert node.allocate(1, pod="other")["devices"] != held
        until_only_socket(node, plugin)

    def test_either_of_two_instances_may_end(self, node, like):
        """A rolling update with surge, and one that is undone."""
        node.start_kubelet(like)
        staying = node.start_plugin()
        node.wait_for(capacity=2, allocatable=2)
        for end, who in [("stop", "older"), ("stop", "newer"), ("kill", "older"), ("kill", "newer")]:
            newer = node.start_plugin()
            until_registered(newer)
            leaving, staying = (staying, newer) if who == "older" else (newer, staying)
            getattr(leaving, end)()
            if len(node.plugins) == 2 and like == "1.37":
                eventually(lambda: node.events("stream-ended"), "the kubelet knows")
                assert all(event["resources"][GPU]["allocatable"] == 2 for event in node.events("node")), "a gap"
            until_registered(staying)
            node.wait_for(capacity=2, allocatable=2)
            eventually(lambda: node.ask("allocate", resource=GPU, count=2, pod="probe")["ok"], "pods get GPUs")
            node.do("release", pod="probe")

    def test_a_kubelet_that_refuses_is_slow_and_loses_the_stream(self, node, like):
        node.start_kubelet(like)
        node.do("refuse", count=1000, message="not today")
        plugin = node.start_plugin()
        eventually(lambda: "not today" in registration(plugin).get("lastError", ""), "the refusal is shown")
        eventually(lambda: len(node.events("register")) >= 5, "it tries again")
        node.do("refuse", count=0)
        node.wait_for(capacity=2, allocatable=2)
        eventually(lambda: "lastError" not in registration(plugin), "it is over")
        # The plugin's own socket is put back while its stream lives.
        path = node.kubelet_dir / registration(plugin)["endpoint"]
        path.unlink()
        eventually(path.is_socket, "it is back")
        before = len(node.events("register"))
        # A kubelet that starts empties its folder, perhaps while it registers us.
        node.do("delay", ms=1000)
        node.do("drop-stream", resource=GPU)
        endpoint = eventually(lambda: node.events("register")[before:], "it registers again")[0]["endpoint"]
        assert endpoint != path.name, "a kubelet of 1.37 refuses a path that it knows"
        (node.kubelet_dir / endpoint).unlink()
        eventually(lambda: node.events("registered", endpoint=endpoint), "the same Register call succeeds")
        node.wait_for(capacity=2, allocatable=2)


def test_the_kubelets_folder_may_be_wrong_and_come_late(node):
    node.up("dgx-h100", "--gpus", "1")
    node.kubelet_dir.write_text("a file in its place")
    plugin = node.start_plugin("--rescan-interval=100ms")
    eventually(lambda: plugin.conditions(reason="SocketDirectoryMissing"), "the folder is missed")
    node.kubelet_dir.unlink()
    # A pod that mounts the socket makes a folder of that name if the kubelet is not there yet.
    (node.kubelet_dir / "kubelet.sock").mkdir(parents=True)
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text("not json")
    eventually(lambda: plugin.conditions(reason="CheckpointUnreadable"), "the checkpoint is read")
    assert not registration(plugin)["registered"]
    (node.kubelet_dir / "kubelet.sock").rmdir()
    node.start_kubelet()
    node.wait_for(allocatable=1)
    eventually(lambda: not plugin.conditions(), "nothing is wrong any more")


def test_a_plugin_that_can_write_nothing_goes_on(node):
    """/proc cannot be written to, not even by root."""
    node.up("dgx-h100", "--gpus", "2")
    plugin = node.start_plugin("--kubelet-socket=/proc/kubelet.sock",
                               config={"health": {"recovery": {"holdOff": "1h"}}})
    eventually(lambda: "/proc/" in registration(plugin).get("lastError", ""), "the error is shown")
    assert plugin.conditions(reason="NoControlSocket")
    node.await_events()
    node.xid(0, 61)
    plugin.until_unhealthy(node.uuid(0), "Xid61")
    eventually(lambda: plugin.conditions(reason="StateNotSaved"), "faults are kept in memory only")
    assert plugin.get("/livez")[0] == 200 and plugin.get("/readyz")[0] == 503
    assert plugin.stop() == 0


def test_nothing_is_registered_beside_another_device_plugin(node):
    """It offers the same resource with other ids. The control socket of the stand-in stands for its socket."""
    node.up("dgx-h100", "--gpus", "1")
    node.kubelet_dir.mkdir()
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text(
        json.dumps({"Data": {"PodDeviceEntries": None, "RegisteredDevices": {GPU: ["nvidia0"]}}, "Checksum": 0}))
    node.start_kubelet()
    plugin = node.start_plugin("--rescan-interval=100ms")
    eventually(lambda: plugin.conditions("nvidia0", reason="OtherPlugin", resource=GPU), "that is told")
    assert not node.events("register")
    node.do("restart", lose_checkpoint=True)
    node.wait_for(capacity=1, allocatable=1)
