"""The service comes to a node that has the chart, and goes again."""

import shutil
import urllib.request

import pytest

from support.cluster.agent import CONFIGS, choose, offers, plugin_pod, until_node_event, without_a_restart
from support.cluster.cluster import NODE
from support.cluster.kubectl import until_printed
from support.sim.node import GPU, LIMIT_S, eventually
from support.sim.service import start_service


@pytest.fixture(autouse=True)
def _remove_service_directory(machine):
    """Runs after `cluster` has removed the pod, which writes there at each change of the configuration."""
    yield
    shutil.rmtree(machine.kubelet_dir / ".ndp-service-v1")


def test_the_chart_works_with_the_service(cluster):
    def get(path):
        address = plugin_pod(cluster)["status"]["podIP"]
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{address}:9440{path}", timeout=LIMIT_S) as answer:
            return answer.read().decode()

    cluster.deploy("install", configs=CONFIGS)
    cluster.rolled_out()
    service = start_service(cluster)
    try:
        with without_a_restart(cluster):
            choose(cluster, "shared")
            offers(cluster, 64)
            eventually(lambda: cluster.api("GET", NODE)["metadata"]["labels"]["nvidia.com/gpu.replicas"] == "4",
                       "the labels follow")
            pod = cluster.pod("served", {GPU: 1}).running()
            assert len(pod.gpu_nodes()) == 1
            assert "from-pod" in eventually(lambda: get("/status.json"), "the pod relays")

            cluster.xid(15, 140)
            until_node_event(cluster, "Xid140")
            assert 'reason="Xid140"' in get("/metrics")
            until_printed(cluster, "XID 140")

            with cluster.untouched(pod):
                assert service.stop() == 0
                eventually(lambda: get("/readyz"), "the pod offers the GPUs")
                offers(cluster, 60)
    finally:
        choose(cluster, None)
        cluster.sim("set --gpu 15 --recovery-action 0")
        try:
            cluster.ndp("health", "clear", "all")
        finally:
            service.stop()
