"""What must hold during a random round: nobody contradicts the kubelet, and no GPU is handed out twice."""

from __future__ import annotations

import collections
import pathlib
import re
import subprocess
from collections.abc import Iterator
from typing import Any

from support.api.dra_agent import CLAIMS, DRIVER, DraApi
from support.api.server import FakeApi
from support.sim.node import BIN

Json = dict[str, Any]
NODE = "/api/v1/nodes/n1"
# These events do not say that a GPU is faulty, so no event Recovered need follow.
WITHOUT_RECOVERY = {"MigChangePending", "MigChangeFailed", "MigLayoutRefused", "RepeatedFaults"}


class Agent:
    """`ndp-kube agent` beside one instance of the plugin, with an API server of its own."""

    def __init__(self, folder: pathlib.Path, dra: bool = False, label: str = "") -> None:
        folder.mkdir()
        self.folder = folder
        self.plugin_arg = f"--agent-dir={folder}"
        self.api = DraApi(folder) if dra else FakeApi(folder)
        self.set_label(label)
        with folder.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                [BIN / "ndp-kube", "agent", self.plugin_arg, f"--kubeconfig={self.api.kubeconfig}", "--node-name=n1",
                 "--namespace=gpu", "--node-condition", *(["--dra"] if dra else [])],
                stdout=log, stderr=log)  # fmt: skip

    def set_label(self, api: str) -> None:
        self.api.put(NODE, labels={"nvidia.com/ndp.api": api} if api else {})

    def put_claim(self, uid: str, pod: str, device: str) -> None:
        result = {"request": "gpu", "driver": DRIVER, "pool": "n1", "device": device}
        self.api.put(f"{CLAIMS.replace('default', 'ns')}/{uid}", metadata={"uid": uid},
                     status={"allocation": {"devices": {"results": [result]}},
                             "reservedFor": [{"resource": "pods", "name": pod, "uid": f"uid-{pod}"}]})  # fmt: skip

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self.api.stop()

    def differences(self, status: Json, indices_changed: bool) -> Iterator[str]:
        with self.api.changed:
            events = [each for *_, each in self.api.events if each.get("involvedObject", {}).get("kind") == "Node"]
            healthy = [each["status"] for each in self.api.objects[NODE].get("status", {}).get("conditions", [])]
        faults = {each["reason"] for each in status["conditions"] if each["blocks"] and each["cause"] != "transition"}
        no_driver = not faults and (status["driver"].get("error") or status["driver"].get("releasedSince") or any(
            each["reason"] == "DriverUnavailable" for each in status["conditions"]))
        if healthy != ["Unknown" if no_driver else str(not faults)]:
            yield f"GPUHealthy is {healthy} with the faults {faults}"
        if untold := faults - {event["reason"] for event in events}:
            yield f"no event for {untold}"
        if indices_changed:  # events name GPUs by their index
            return
        for gpu in status["gpus"]:
            told = [event["reason"] for event in events if is_about(event, gpu["index"])]
            if gpu["faulty"] and told[-1:] == ["Recovered"]:
                yield f"GPU {gpu['index']} is {gpu['state']}, but its events are {told}"
            named = [event["reason"] for event in events
                     if gpu["index"] in indices_in(event) and event["reason"] not in WITHOUT_RECOVERY]
            if gpu["availability"] == "all" and named[-1:] not in ([], ["Recovered"]):
                yield f"GPU {gpu['index']} is available, but its events are {named}"


def indices_in(event: Json) -> set[int]:
    lists = re.findall(r"(?:^|\| )GPU ([\d, ]+):", event["message"])
    return {int(index) for each in lists for index in each.split(",")}


def is_about(event: Json, index: int) -> bool:
    return event["reason"] != "ConfigInvalid" and index in (indices_in(event) or {index})


def status_differences(lists: dict[str, list[Json]], pods: list[Json], status: Json) -> Iterator[str]:
    """`lists` and `pods` are the kubelet's."""

    def health(devices: list[Json]) -> dict[str, str]:
        return {device["id"]: device["health"] for device in devices}

    at_kubelet = {name: health(devices) for name, devices in lists.items()}
    in_status = {resource["name"]: health(resource.get("devices", [])) for resource in status["resources"]}
    if at_kubelet != in_status:
        yield f"the kubelet has {at_kubelet}, the status {in_status}"
    available = 0
    for gpu in status["gpus"]:
        uuids = {device["uuid"] for device in [gpu, *gpu.get("migDevices", [])]}
        healthy = sum(state == "Healthy" for ids in at_kubelet.values() for id_, state in ids.items()
                      if id_.split("::")[0] in uuids)  # fmt: skip
        available += healthy > 0
        wanted = "none" if not healthy else "all" if healthy == sum(gpu["offered"].values()) else "some"
        if gpu["availability"] != wanted or (gpu["state"] == "available") != (wanted == "all"):
            yield f"the kubelet has {healthy} Healthy devices of {gpu}"
        holders = {pod["pod"] for pod in pods if any(id_.split("::")[0] in uuids for id_ in pod["devices"])}
        if holders != {name.split("/")[-1] for name in gpu["pods"]}:
            yield f"{holders} hold {gpu}"
    if status["gpus"] and f", {available} healthy" not in status["summary"]:
        yield f"{available} GPUs have Healthy devices, but: {status['summary']}"


def metrics_differences(lists: dict[str, list[Json]], status: Json, metrics: str) -> Iterator[str]:
    def summed(name: str, label: str) -> collections.Counter[str]:
        sums: collections.Counter[str] = collections.Counter()
        for key, value in re.findall(rf'(?m)^{name}\{{.*\b{label}="([^"]*)".*\}} (\S+)$', metrics):
            sums[key] += int(value)
        return sums

    def listed(*states: str) -> list[str]:
        return [name for name, devices in lists.items() for device in devices if device["health"] in states]

    for name, label, wanted in [
        ("ndp_devices", "resource", listed("Healthy", "Unhealthy")),
        ("ndp_devices_healthy", "resource", listed("Healthy")),
        ("ndp_devices_unhealthy", "resource", listed("Unhealthy")),
        ("ndp_conditions", "reason", [each["reason"] for each in status["conditions"]]),
        ("ndp_gpu_pods", "gpu", [gpu["uuid"] for gpu in status["gpus"] for _ in gpu["pods"]]),
    ]:
        if summed(name, label) != collections.Counter(wanted):
            yield f"{name} is {summed(name, label)}, not {collections.Counter(wanted)}"


def held_twice(pods: list[Json], parents: dict[str, str]) -> Iterator[str]:
    """Devices that pods hold under two names, both whole and shared, or both as a GPU and as its MIG device."""
    ways = collections.defaultdict(set)
    for pod in pods:
        for id_ in pod["devices"]:
            ways[id_.split("::")[0]].add((pod["resource"], "shared" if "::" in id_ else "whole"))
    for uuid, names in ways.items():
        if len(names) > 1 or parents.get(uuid) in ways:
            yield f"{uuid} is held as {names | ways.get(parents.get(uuid, ''), set())}"
