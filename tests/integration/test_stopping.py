"""SIGTERM ends the plugin with status 0 and removes its sockets, whatever it is doing.

The limit is two seconds; the soak tests check that with the release build. A sanitized program on a busy machine gets
more time.
"""

import os

from support.sim.node import GPU, eventually, logged, signal

SOON_S = float(os.environ.get("NDP_STOP_WITHIN_S", "20"))


def stop(node, plugin):
    assert plugin.stop(SOON_S) == 0
    assert not list(node.kubelet_dir.glob("nvidia-*.sock"))


def until_it_hangs(node, function, make_it_call):
    """Waits until this function of the driver has been called."""
    before = node.calls().get(function, 0)
    node.sim(f"function --function {function} --hang")
    result = make_it_call()
    eventually(lambda: node.calls().get(function, 0) > before, f"{function} is called", pause=0.05)
    return result


def test_before_it_serves(node):
    node.up("dgx-h100", "--gpus", "2")
    plugin = node.start_plugin()
    eventually(lambda: logged(plugin.log(), version="ndp"), "it has started")
    stop(node, plugin)
    for function in ("nvmlInitWithFlags", "nvmlDeviceGetCount_v2", "nvmlDeviceGetUUID"):
        stop(node, until_it_hangs(node, function, node.start_plugin))
        node.sim(f"function --function {function} --ok")
    node.sim("driver gone")
    plugin = node.start_plugin("--fail-on-init-error=false")
    eventually(lambda: plugin.status()["driver"].get("error"), "it waits for the driver")
    stop(node, plugin)


def test_while_it_registers(node):
    node.up("dgx-h100", "--gpus", "2")
    node.kubelet_dir.mkdir()
    plugin = node.start_plugin()
    eventually(lambda: plugin.status()["resources"], "it waits for a kubelet")
    stop(node, plugin)
    node.start_kubelet()
    node.do("delay", ms=60000, count=1000)
    plugin = node.start_plugin()
    eventually(lambda: node.events("register"), "the kubelet does not answer")
    stop(node, plugin)


def test_while_it_serves(node):
    """The kubelet sees the stream end, and no further list."""
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    for function in ("nvmlEventSetWait_v2", "nvmlDeviceGetTopologyCommonAncestor"):
        plugin = until_it_hangs(node, function, node.start_plugin)
        node.wait_for(allocatable=2)
        stop(node, plugin)
        node.wait_for(capacity=2, allocatable=0)
        node.sim(f"function --function {function} --ok")
    plugin = node.start_plugin()
    node.wait_for(allocatable=2)
    lists = len(node.lists())
    until_it_hangs(node, "nvmlShutdown", lambda: plugin.signal(signal.SIGHUP))  # the old session ends
    node.allocate(1, GPU)
    stop(node, plugin)
    node.wait_for(capacity=2, allocatable=0)
    assert len(node.lists()) == lists


def test_faults_of_the_last_second_are_saved(node):
    """The state file is written at most once a second, so the second fault has to wait for it."""
    plugin = node.serve()
    node.await_events()
    for gpu in (0, 1):
        node.xid(gpu, 79)
        node.wait_for(allocatable=7 - gpu)
    assert plugin.stop() == 0
    plugin = node.start_plugin()
    faults = eventually(lambda: plugin.conditions(reason="Xid79"), "it has read the state file")
    assert {fault["gpu"] for fault in faults} == {node.uuid(0), node.uuid(1)}
