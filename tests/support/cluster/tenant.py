"""Checks that a tenant learns no name of another tenant's pod or claim from ndp.

    tenant = Tenant(cluster)
    tenant.ignore_earlier_events()  # after an upgrade from a release that wrote names into events
    tenant.assert_no_names(*gpu_pods)
"""

from __future__ import annotations

import json
import re
from typing import Any

from support.cluster.cluster import EVENTS, NODE, OURS, PODS, Cluster, ClusterPod
from support.cluster.dra import CLAIMS, SLICES
from support.sim.node import eventually

PATHS = ["/", "/?local", "/status.json", "/metrics", "/livez", "/readyz"]


class Tenant:
    """Has a pod without privileges in the pod network. Each GPU pod stands for a further tenant."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.pod = cluster.pod("reader", hostNetwork=False).running()
        self.earlier_events: list[tuple[str, str]] = []

    def ignore_earlier_events(self) -> None:
        self.earlier_events = [(each["metadata"]["uid"], each["message"]) for each in self.cluster.list(EVENTS)]

    def read_port(self) -> dict[str, str]:
        """The response for each path. The requests are addressed to localhost, which alone must reveal no name."""
        (plugin,) = self.cluster.plugin_pods(OURS)
        get = (r'/bin/busybox printf "GET %s HTTP/1.1\r\nHost: localhost:9440\r\n\r\n" "$0" | '
               f"/bin/busybox nc {plugin['status']['podIP']} 9440")
        responses = {path: self.cluster.run_in(self.pod, "/bin/sh", "-c", get, path) for path in PATHS}
        assert all(re.match(r"HTTP/1.1 (200|503) ", response) for response in responses.values()), responses
        return responses

    def assert_no_names(self, *pods: ClusterPod) -> None:
        """Checks the port, the Node, the ResourceSlices, and each pod's own events and status."""
        objects = {pod.name: self.cluster.api("GET", f"{PODS}/{pod.name}") for pod in pods}
        running = [each["metadata"]["uid"] for each in objects.values() if each["status"]["phase"] == "Running"]

        def port_with_all_pods() -> dict[str, str] | None:
            port = self.read_port()
            known = port["/status.json"]
            return port if all(uid in known for uid in running) or _found(list(objects), known) else None

        public = eventually(port_with_all_pods, "the port lists the running pods", pause=0.5)
        public["the Node"] = json.dumps(self.cluster.api("GET", NODE))
        public["the ResourceSlices"] = json.dumps(self.cluster.list(SLICES))
        claims = self.cluster.list(CLAIMS)
        names = {name: [name, *_claims_of(name, claims)] for name in objects}
        secret = [name for own in names.values() for name in own]
        leaks = {where: _found(secret, text) for where, text in public.items()}
        for name, pod in objects.items():
            own = json.dumps([self._events_of(pod), pod["status"]])
            leaks[f"the events and the status of {name}"] = _found([it for it in secret if it not in names[name]], own)
        assert {where: found for where, found in leaks.items() if found} == {}

    def _events_of(self, pod: dict[str, Any]) -> list[str]:
        return [each["message"] for each in self.cluster.list(EVENTS)
                if each["involvedObject"].get("uid") == pod["metadata"]["uid"]
                and (each["metadata"]["uid"], each["message"]) not in self.earlier_events]


def _claims_of(pod: str, claims: list[dict[str, Any]]) -> list[str]:
    return [each["metadata"]["name"] for each in claims
            if pod in [user["name"] for user in each["status"].get("reservedFor", [])]]


def _found(names: list[str], text: str) -> list[str]:
    """Each occurrence of one of the names, with some context."""
    return [text[max(0, found.start() - 60):found.end() + 20]
            for name in names for found in re.finditer(rf"(?<![\w-]){re.escape(name)}(?![\w-])", text)]
