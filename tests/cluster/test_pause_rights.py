"""What the admission policy lets the agent do to the labels of monitors. release_monitors.py has whole repairs."""

import itertools

from support.cluster.cluster import NODE, OURS
from support.cluster.dra_guide import shell
from support.cluster.rights import OTHER, as_pod_of
from support.manual import blocks
from support.sim.node import eventually

DEPLOY, OWN, PAUSED = "nvidia.com/gpu.deploy.", "nvidia.com/ndp.pause-monitors", "paused-for-ndp"
DCGM = [DEPLOY + name for name in ["dcgm", "dcgm-exporter", "dcgm-dra", "dcgm-exporter-dra"]]
NAMES = [*DCGM, OWN, DEPLOY + "client", DEPLOY + "device-plugin"]
VALUES = [None, "", "true", "false", PAUSED]
BEGIN = {(name, "true", PAUSED) for name in DCGM} | {(OWN, None, PAUSED)}
END = {(name, after, before) for name, before, after in BEGIN}


def test_the_agent_may_only_begin_and_end_a_pause_on_its_node(cluster):
    def may(name, value, node=NODE):
        return attempt("PATCH", node, {"metadata": {"labels": {name: value}}}) == "allowed"

    def allowed():
        found = set()
        for before in VALUES:
            cluster.label_node(dict.fromkeys(NAMES, before))
            found |= {(name, before, after) for name, after in itertools.product(NAMES, VALUES)
                      if after != before and may(name, after)}
        return found

    # The pod has its token, but no image. Its agent would end each pause.
    values = ["image.tag=missing", "image.pullPolicy=Never", "updateStrategy.type=OnDelete"]
    cluster.api("POST", "/api/v1/nodes", {"metadata": {"name": "other", "labels": {DCGM[0]: "true"}}})
    try:
        cluster.deploy("install", *values)
        attempt = eventually(lambda: as_pod_of(cluster, OURS), "the pod has its token", 180)
        eventually(lambda: not may(OWN, "x"), "the policy is in force", pause=0.1)
        eventually(lambda: allowed() == END, "a pause can only be ended", 180)
        cluster.deploy("upgrade", *values, "agent.pauseMonitors=true")
        eventually(lambda: allowed() == BEGIN | END, "a pause can also begin", 180)
        assert not may(DCGM[0], PAUSED, OTHER)

        (cleanup,) = [block for block in blocks("docs/reference/repair.md") if block.startswith("for label")]
        print(shell(cluster, cleanup))
        labels = cluster.api("GET", NODE)["metadata"]["labels"]
        assert [labels.get(name) for name in [*DCGM, OWN]] == ["true"] * 4 + [None]
    finally:
        cluster.api("DELETE", OTHER)
        cluster.label_node(dict.fromkeys(NAMES))
