"""Drivers and GPUs that come and go while the plugin runs, and what pods hold meanwhile."""

import pytest

from support.sim.node import GPU, LASTING, eventually, quick, signal

QUICK = "--rescan-interval=100ms"


def test_a_driver_that_comes_late_is_found(node):
    """Only then it is known whether the configuration fits."""

    def shared(**entry):
        return {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2} | entry]}}}

    node.up("dgx-h100", "--gpus", "2")
    node.sim("driver gone --files")
    node.start_kubelet()
    plugin = node.start_plugin("--fail-on-init-error=false", "--enable-resource-naming", config=shared(devices=[9]))
    eventually(lambda: "libnvidia-ml.so.1" in plugin.status()["driver"].get("error", ""), "it shows what is missing")
    eventually(lambda: plugin.get("/readyz")[0] == 200, "there is nothing to register")
    node.sim("driver back")
    eventually(lambda: plugin.conditions("device 9", reason="ConfigInvalid"), "it does not fit")
    assert plugin.get("/readyz")[0] == 503 and GPU not in node.resources()
    node.write_config(shared())
    node.wait_for(capacity=4, allocatable=4)
    eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")


def test_gpus_may_come_and_go(node):
    node.up("dgx-h100", "--gpus", "4")
    node.sim("gpu --gpu 1 --remove")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    node.wait_for(capacity=3, allocatable=3)
    node.sim("gpu --gpu 1 --add")
    node.wait_for(capacity=4, allocatable=4)
    gpu = node.gpus()[3]
    node.sim("gpu --gpu 3 --remove")
    plugin.until_unhealthy(gpu["uuid"], "GpuMissing")
    node.wait_for(capacity=4, allocatable=3)
    assert gpu["uuid"] not in node.ndp("health", "clear", "all")
    plugin.until_unhealthy(gpu["uuid"], "GpuMissing")
    node.sim("gpu --gpu 3 --add")
    node.wait_for(capacity=4, allocatable=4)
    assert len(node.events("register")) == 1


def test_gpus_that_cannot_be_read_at_first_do_not_hide_the_others(node):
    node.up("dgx-h100", "--gpus", "5")
    node.sim("function --gpu 0 --function nvmlDeviceGetUUID --error unknown")
    node.sim("gpu --gpu 1 --state lost")
    node.sim("gpu --gpu 2 --state hung")
    # This one reports only its UUID, and that is enough.
    for function in ("Name", "MinorNumber", "CudaComputeCapability", "Brand", "Architecture", "AddressingMode", "MigMode",
                     "GpuFabricInfoV", "PciInfo_v3", "SupportedEventTypes", "TopologyCommonAncestor"):
        node.sim(f"function --gpu 3 --function nvmlDeviceGet{function} --error 999")
    node.start_kubelet()
    plugin = node.start_plugin(config=quick(watchdog="1s"))
    node.wait_for(allocatable=2)
    healthy = {device["id"] for device in node.resources()[GPU]["devices"] if device["health"] == "Healthy"}
    assert healthy == {node.uuid(3), node.uuid(4)}
    assert "nvmlDeviceGetUUID" in plugin.status()["unreadableGpus"][0]["reason"]
    assert plugin.get("/livez")[0] == 200
    eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")
    node.allocate(2)
    node.sim("clear")
    node.wait_for(capacity=5, allocatable=5)


def test_functions_that_an_old_library_lacks_are_not_needed(node):
    node.up("dgx-h100", "--gpus", "2")
    for function in ("nvmlDeviceGetGpuFabricInfoV", "nvmlDeviceGetFieldValues",
                     "nvmlEventSetWait_v2", "nvmlDeviceGetNvLinkRemoteDeviceType", "nvmlDeviceGetAddressingMode",
                     "nvmlDeviceGetMigMode", "nvmlDeviceGetRemappedRows"):
        node.sim(f"function --function {function} --missing")
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(capacity=2, allocatable=2)
    node.until_heard(1)


def test_slow_link_queries_delay_nothing_and_are_made_once(node):
    """On some hosts they take longer than the interval between scans."""
    ancestor = "nvmlDeviceGetTopologyCommonAncestor"
    node.up("dgx-h100", "--gpus", "3")
    node.sim(f"function --function {ancestor} --latency 400ms")
    node.start_kubelet()
    plugin = node.start_plugin("--rescan-interval=50ms")
    node.wait_for(capacity=3, allocatable=3)
    assert len(node.do("preferred", resource=GPU, count=2)["devices"]) == 2
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    assert node.calls()[ancestor] == 3


@pytest.mark.long
def test_by_index_nothing_is_handed_out_while_gpus_move_up(node):
    """One GPU goes, and one behind it is slow to answer. They are not mixed up."""
    node.up("dgx-h100", "--gpus", "4")
    node.start_kubelet()
    plugin = node.start_plugin(QUICK, "--device-id-strategy=index")
    node.wait_for(capacity=4, allocatable=4)
    uuids = [node.uuid(gpu) for gpu in range(4)]
    node.sim("function --gpu 3 --function nvmlDeviceGetUUID --latency 3s")
    node.sim("gpu --gpu 0 --remove")
    node.wait_for(capacity=4, allocatable=0)
    assert plugin.conditions(reason="IndicesChanging", blocks=True)
    assert not node.ask("raw-allocate", resource=GPU, devices=[uuids[3]])["ok"]
    node.sim("function --gpu 3 --function nvmlDeviceGetUUID --ok")
    node.wait_for(capacity=4, allocatable=3)
    response = node.do("raw-allocate", resource=GPU, devices=[uuids[3], uuids[1]])["response"]
    assert response["envs"]["NVIDIA_VISIBLE_DEVICES"] == "0,2"
    assert all(sorted(device["id"] for device in entry["devices"]) == sorted(uuids) for entry in node.lists())


def test_another_order_of_the_gpus_changes_nothing_for_pods(node):
    plugin = node.serve(config=LASTING)
    node.await_events()
    node.xid(0, 79)
    node.wait_for(capacity=8, allocatable=7)
    node.sim("gpu --order 7,6,5,4,3,2,1,0")
    plugin.signal(signal.SIGHUP)  # a new session sees the new order
    eventually(lambda: plugin.status()["gpus"][7]["uuid"] == node.uuid(0), "the new order is known")
    assert node.unhealthy() == {node.uuid(0)}
    assert all(entry["healthy"] >= 7 for entry in node.lists())


def test_what_pods_hold_is_in_the_first_list_though_it_is_gone(node):
    """A kubelet would crash at a list without it."""
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin(QUICK)
    node.wait_for(capacity=2, allocatable=2)
    node.allocate(2, pod="all")
    plugin.stop()
    node.do("stop")
    node.sim("gpu --gpu 1 --remove")
    node.do("start")

    def first_list(*args):
        lists = len(node.lists())
        started = node.start_plugin(QUICK, *args)
        entry = eventually(lambda: node.lists()[lists:], "a list")[0]
        return started, {device["id"]: device["health"] for device in entry["devices"]}

    plugin, devices = first_list()
    assert devices == {node.uuid(0): "Healthy", node.uuid(1): "Unhealthy"}
    plugin.stop()
    node.sim("driver gone")
    _, devices = first_list("--fail-on-init-error=false")
    assert devices == {node.uuid(0): "Unhealthy", node.uuid(1): "Unhealthy"}
    node.sim("driver back")
    node.wait_for(capacity=2, allocatable=1)
