"""A real API server without a node, for measurements."""

import os
import pathlib
import re
import ssl
import urllib.request

import pytest

from support.cluster.cluster import API, TOKEN, Cluster

COUNTED = re.compile(r'^apiserver_request_total\{(.*)\} (\S+)$', re.MULTILINE)
OURS = {"nodes", "nodefeatures", "pods", "events"}


class ApiServer(Cluster):
    """Only etcd and the API server, so that all requests come from the programs that are measured."""

    def start(self) -> None:
        self.up("dgx-h100")
        pathlib.Path("/var/log/pods").mkdir(parents=True, exist_ok=True)  # close() collects them
        self.start_control_plane()

    def requests(self, resources: set[str] = OURS) -> dict[str, float]:
        """The number of requests since the server started, by verb and type."""
        request = urllib.request.Request(API + "/metrics", headers={"Authorization": f"Bearer {TOKEN}"})
        with urllib.request.urlopen(request, timeout=60, context=ssl._create_unverified_context()) as answer:
            text = answer.read().decode()
        counts: dict[str, float] = {}
        for labels, value in COUNTED.findall(text):
            label = dict(re.findall(r'(\w+)="([^"]*)"', labels))
            if label["resource"] in resources:
                name = f"{label['verb']} {label['resource']} {label['code']}"
                counts[name] = counts.get(name, 0) + float(value)
        return counts


@pytest.fixture
def server():
    made = ApiServer(pathlib.Path(os.environ["NDP_E2E_DIR"]), os.environ["NDP_E2E_CGROUP"])
    try:
        made.start()
        yield made
    finally:
        made.close()
