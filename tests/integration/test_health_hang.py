"""Driver calls that do not return, or fail again and again, cost as little as possible."""

import time

import pytest

from support.sim.node import GPU, eventually, logged, quick, signal


@pytest.mark.long
def test_a_call_that_hangs_costs_its_gpu_alone(node):
    memory = "function --function nvmlDeviceGetMemoryInfo"
    plugin = node.serve(config=quick(watchdog="1s"))
    node.await_events()
    node.sim(f"{memory} --gpu 4 --hang")
    plugin.until_unhealthy(node.uuid(4), "GpuHangs")
    node.wait_for(capacity=8, allocatable=7)
    node.sim("set --gpu 6 --remap-failure 1")
    plugin.until_unhealthy(node.uuid(6), "RowRemapFailed")  # the others are polled
    node.sim(f"{memory} --gpu 4 --ok")
    plugin.until_healthy(node.uuid(4))

    # If all GPUs hang, the program lives on, and it can be stopped.
    node.sim(f"{memory} --hang")
    node.wait_for(capacity=8, allocatable=0)
    assert plugin.get("/livez")[0] == 200 and plugin.get("/readyz")[0] == 200
    assert node.do("raw-allocate", resource=GPU, devices=[node.uuid(0)])["response"]["envs"]
    assert plugin.stop(10) == 0


@pytest.mark.long
def test_a_hanging_call_about_all_gpus_is_waited_out(node):
    init, count = "function --function nvmlInitWithFlags", "function --function nvmlDeviceGetCount_v2"
    node.up("dgx-h100", "--gpus", "4")
    node.sim(f"{init} --hang")
    node.start_kubelet()
    plugin = node.start_plugin("--fail-on-init-error=false", config=quick(watchdog="1s"))
    eventually(lambda: "not return" in plugin.status()["driver"].get("error", ""), "the error is shown")
    assert plugin.get("/livez")[0] == 200
    eventually(lambda: plugin.get("/readyz")[0] == 200, "a rollout is not held up")
    node.sim(f"{init} --ok")
    node.wait_for(capacity=4, allocatable=4)

    # In a new session it is not known which GPUs there are.
    node.sim(f"{count} --hang")
    plugin.signal(signal.SIGHUP)
    node.wait_for(capacity=4, allocatable=0)
    assert plugin.conditions("not return", reason="DriverUnavailable")
    node.sim(f"{count} --ok")
    node.wait_for(capacity=4, allocatable=4)

    # Later such a call stops only the scans.
    node.sim(f"{count} --hang")
    node.until_called("nvmlDeviceGetMemoryInfo", 80)  # longer than the watchdog waits
    node.until_heard(3)
    node.sim("set --gpu 1 --remap-failure 1")
    plugin.until_unhealthy(node.uuid(1), "RowRemapFailed")
    node.wait_for(capacity=4, allocatable=2)


@pytest.mark.long
def test_gpus_whose_events_cannot_be_watched_are_polled(node):
    wait = "function --function nvmlEventSetWait_v2"
    node.up("dgx-h100", "--gpus", "4")
    node.sim("function --function nvmlDeviceRegisterEvents --gpu 1 --error not-supported")
    node.sim(f"{wait} --hang")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick(watchdog="1s"))
    node.wait_for(capacity=4, allocatable=4)
    eventually(lambda: plugin.conditions(reason="EventsNotWatched", gpu=node.uuid(1)), "GPU 1 has no events")
    eventually(lambda: plugin.conditions(reason="EventsNotWatched", gpu=None), "the wait for events hangs")
    node.sim("set --gpu 1 --remap-failure 1")
    plugin.until_unhealthy(node.uuid(1), "RowRemapFailed")
    node.wait_for(capacity=4, allocatable=3)
    node.sim(f"{wait} --ok")
    eventually(lambda: not plugin.conditions(reason="EventsNotWatched", gpu=None), "the others are watched again")
    node.until_heard(3)


@pytest.mark.long
def test_events_are_heard_while_sessions_change_and_one_gpu_hangs(node):
    # Only events report a fault.
    plugin = node.serve(config=quick(watchdog="2s", polling={"interval": "1h"}))
    node.await_events()
    plugin.signal(signal.SIGHUP)
    eventually(lambda: logged(plugin.log(), why="SIGHUP"), "the old session is about to close")
    node.xid("0,1,2", 79)  # the first one ends the wait for events
    for gpu in (0, 1, 2):
        plugin.until_unhealthy(node.uuid(gpu), "Xid79")
    node.sim("gpu --gpu 3 --state hung")
    plugin.signal(signal.SIGHUP)  # so that it is asked something
    plugin.until_unhealthy(node.uuid(3), "GpuHangs")
    node.until_heard(4)
    plugin.signal(signal.SIGHUP)
    node.until_heard(5)


@pytest.mark.long
def test_waits_for_events_that_fail_do_not_follow_each_other_at_once(node):
    plugin = node.serve("pcie-t4", 4)
    node.await_events()
    began = time.monotonic()
    node.sim("function --function nvmlEventSetWait_v2 --error unknown")
    eventually(lambda: plugin.metric("ndp_event_wait_failures_total") >= 3, "the wait fails again and again")
    assert time.monotonic() - began > 2
    assert node.resources()[GPU]["allocatable"] == 4
    node.sim("function --function nvmlEventSetWait_v2 --ok")
    node.until_heard(1)
