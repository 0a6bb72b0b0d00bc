"""The main job: GPUs are offered, handed out, lost, and come back."""

import json
import re

from support.sim.node import GPU, LIMIT_S, QUICK_RECOVERY, eventually, signal


def driver_calls(node):
    # The wait for events goes on, and the driver is asked for the text of its timeouts.
    return {name: count for name, count in node.calls().items()
            if name not in ("nvmlEventSetWait_v2", "nvmlErrorString")}


def test_pods_get_their_gpus_without_a_driver_call(node):
    plugin = node.serve(config={"rescanInterval": "1h", "health": {"polling": {"enabled": False}}})
    assert sorted(device["numa"] for device in node.resources()[GPU]["devices"]) == [[0]] * 4 + [[1]] * 4
    eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
    node.await_events()
    uuids = [gpu["uuid"] for gpu in plugin.status()["gpus"]]
    before = driver_calls(node)

    answer = node.allocate(2)
    in_order = ",".join(uuid for uuid in uuids if uuid in answer["devices"])
    assert answer["response"]["envs"] == {"NVIDIA_VISIBLE_DEVICES": in_order, "NDP_VISIBLE_DEVICES": in_order}
    response = node.do("raw-allocate", resource=GPU, devices=[uuids[3], uuids[1], uuids[3]])["response"]
    assert response["envs"]["NVIDIA_VISIBLE_DEVICES"] == f"{uuids[1]},{uuids[3]}"
    refused = node.ask("raw-allocate", resource=GPU, devices=["GPU-unknown"])
    assert not refused["ok"] and "GPU-unknown" in refused["error"] and GPU in refused["error"]

    assert driver_calls(node) == before
    assert plugin.stop() == 0
    assert not list(node.kubelet_dir.glob("nvidia-*.sock"))


def test_a_faulty_gpu_is_taken_out_and_comes_back_after_its_reset(node):
    plugin = node.serve(config=QUICK_RECOVERY)
    node.await_events()
    node.xid(1, 31)  # an application's error
    node.xid(3, 79)
    node.wait_for(capacity=8, allocatable=7)
    uuid = node.uuid(3)
    assert node.unhealthy() == {uuid}
    why = plugin.until_unhealthy(uuid, "Xid79")
    assert plugin.metric("ndp_conditions", reason="Xid79", gpu=uuid, blocks="true") == 1
    assert plugin.metric("ndp_xid_events_total", gpu=node.uuid(1), xid="31") == 1

    assert why in json.loads(node.ndp("status", "-o", "json"))["conditions"]
    shown = " ".join(node.ndp("status").split())  # lines are wrapped
    assert re.search(r"nvidia\.com/gpu: 8 .*\b7 Healthy", shown), shown
    assert why["message"] in shown and why["nextStep"] in shown

    node.sim("clear")
    node.wait_for(allocatable=8)
    # One line when a condition begins, and one when it ends.
    assert sum("reason=Xid79" in line for line in plugin.log().splitlines()) == 2
    plugin.signal(signal.SIGINT)
    assert plugin.process.wait(LIMIT_S) == 0
