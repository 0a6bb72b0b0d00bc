"""A label changes the MIG layout while one pod runs and others arrive."""

import pytest

from support.cluster.cluster import NODE, PODS
from support.cluster.mig import CONFIG, HALF, QUARTER, SMALL, changeable, check_device
from support.sim.node import eventually

__all__ = ["changeable"]


def until_state(cluster, state):
    eventually(lambda: cluster.api("GET", NODE)["metadata"]["labels"][f"{CONFIG}.state"] == state, state, 180, 0.1)


@pytest.mark.ci_feature
def test_the_layout_changes_around_running_pods(changeable):
    cluster = changeable
    destroyed_before = cluster.calls().get("nvmlGpuInstanceDestroy", 0)
    cluster.label_node({CONFIG: "before"})
    # The minors of MIG devices are only in the simulated /proc.
    cluster.deploy("install", "mig.fromLabel=true", "mig.configMap=layouts", "devicePlugin.env.HOST_ROOT=/driver-root")
    until_state(cluster, "success")
    stays, ends = cluster.pod("stays", {HALF: 1}), cluster.pod("ends", {SMALL: 1})
    with cluster.untouched(stays.running()):
        with cluster.untouched(ends.running()):
            # This one races with the change. It gets a device that then stays, or none.
            racer = cluster.pod("racer", {SMALL: 1})
            cluster.label_node({CONFIG: "after"})
            arrivals = [cluster.pod(f"new{i}", {QUARTER: 1}) for i in range(2)]
            until_state(cluster, "pending")
            eventually(lambda: any(event["reason"] == "MigChangePending" and ends.uid() in event["message"]
                                   for event in cluster.list("/api/v1/events")), "an event has the pod", pause=0.1)
            eventually(lambda: sum(mig["profile"] == "1g.10gb" for mig in cluster.gpus()[15]["mig"]) <= 2,
                       "the free instances are gone", pause=0.1)
            check_device(cluster, ends, SMALL)
            found = cluster.api("GET", f"{PODS}/{racer.name}")
            if "nodeName" in found["spec"] and found["status"]["phase"] != "Failed":
                check_device(cluster, racer.running(), SMALL)
        racer.remove(wait=False)
        ends.remove()
        until_state(cluster, "success")
        for pod in arrivals:
            check_device(cluster, pod.running(), QUARTER)
        check_device(cluster, stays, HALF)
    assert cluster.calls()["nvmlGpuInstanceDestroy"] - destroyed_before == 4
