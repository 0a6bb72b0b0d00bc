"""ndp on a booted Machine with a simulated kubelet. Both APIs have the same methods, which speak of UUIDs."""

from typing import Any, Self

from support.realnvml.machine import Machine
from support.sim.dra import Dra
from support.sim.node import GPU, Plugin, eventually


class Served:
    plugin: Plugin

    def __init__(self, machine: Machine) -> None:
        self.node = machine.node()

    def offered(self) -> set[str]:
        """The devices that a new pod could get, if no pod had any."""
        raise NotImplementedError

    def until_offered(self, wanted: set[str] | int) -> None:
        """These devices, or this many."""
        eventually(lambda: wanted in (now := self.offered(), len(now)), f"it offers {wanted}", pause=0.05)


class DevicePluginApi(Served):
    def start(self, *args: str, **more: Any) -> Self:
        self.plugin = self.node.start_plugin(*args, **more)
        return self

    def offered(self) -> set[str]:
        return {device["id"] for resource in self.node.resources().values() for device in resource["devices"]
                if device["health"] == "Healthy"}

    def start_pod(self, name: str, count: int) -> set[str]:
        return set(self.node.allocate(count, GPU, pod=name)["devices"])

    def end_pod(self, name: str) -> None:
        self.node.do("release", pod=name)


class DraApi(Served):
    def start(self, *args: str, **more: Any) -> Self:
        self.dra = Dra(self.node)
        self.plugin = self.dra.start("--api=dra", *args, **more)
        self.dra.register()
        return self

    def offered(self) -> set[str]:
        return untainted(self.dra)

    def start_pod(self, name: str, count: int) -> set[str]:
        """The test is the scheduler. The result is what the claim's CDI file gives."""
        prepared = self.dra.prepare(name, *map(self.dra.name_of, sorted(self.offered())[:count]))
        assert isinstance(prepared, list), prepared
        return {self.node.uuid(int(path.removeprefix("/dev/nvidia"))) for path in self.dra.nodes(name)}

    def end_pod(self, name: str) -> None:
        self.dra.unprepare(name)


def untainted(dra: Dra) -> set[str]:
    return {each["attributes"]["uuid"]["string"] for each in dra.devices().values() if "taints" not in each}


APIS = {"device-plugin": DevicePluginApi, "dra": DraApi}
