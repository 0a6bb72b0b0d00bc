"""Who holds devices in a random round, and what is offered to them. Each API is one `FrontEnd`."""

from __future__ import annotations

import json
from typing import NamedTuple, Protocol

from support.sim.node import Node

DEVICE_PLUGIN, DRA = "device-plugin", "dra"


def uuid_of(device: str) -> str:
    """Without the number of a replica."""
    return device.split("::")[0]


class Holder(NamedTuple):
    name: str
    resource: str
    devices: tuple[str, ...]
    api: str = DEVICE_PLUGIN


class Offer(NamedTuple):
    """One message about a resource. It replaces the one before."""

    resource: str
    healthy: frozenset[str]
    api: str = DEVICE_PLUGIN


class FrontEnd(Protocol):
    def holders(self) -> list[Holder]: ...

    def end(self, holder: str) -> None: ...

    def offers(self) -> list[Offer]:
        """What a new holder could get now."""

    def new_offers(self) -> list[Offer]:
        """All that have come since the last call, however briefly they counted."""


class DevicePlugin:
    """Pods that get their devices from the kubelet's device manager."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.read = 0  # bytes of the kubelet's log

    def holders(self) -> list[Holder]:
        return [Holder(pod["pod"], pod["resource"], tuple(pod["devices"])) for pod in self.node.do("status")["pods"]]

    def end(self, holder: str) -> None:
        self.node.do("release", pod=holder)

    def offers(self) -> list[Offer]:
        return [self._offer(name, each["devices"]) for name, each in self.node.resources().items() if each["endpoints"]]

    def new_offers(self) -> list[Offer]:
        with (self.node.dir / "kubelet.log").open("rb") as log:
            log.seek(self.read)
            lines = [line for line in log if line.endswith(b"\n")]
        self.read += sum(map(len, lines))
        events = [json.loads(line) for line in lines if line.startswith(b"{")]
        return [self._offer(each["resource"], each["devices"]) for each in events if each["event"] == "list"]

    @staticmethod
    def _offer(resource: str, devices: list[dict[str, str]]) -> Offer:
        return Offer(resource, frozenset(each["id"] for each in devices if each["health"] == "Healthy"))
