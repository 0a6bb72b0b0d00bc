"""The kubelet's device manager, PodResources API and pod files, after the behaviour of pkg/kubelet.

Unlike `ndp-sim kubelet`, it knows containers and claims, and admits its pods again when it starts.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import json
import pathlib
import shutil
import socket
import threading
from collections.abc import Callable, Iterable
from typing import NamedTuple

from support.histories.grpc_server import Server
from support.histories.plan import Json
from support.sim.dra import Call, field, fields, text
from support.sim.node import Node

NO_ANSWER = (OSError, StopIteration)
PLUGIN = "/v1beta1.DevicePlugin/"
INIT = "init"  # the only container that terminates before its pod; a sidecar counts as any other


class Entry(NamedTuple):
    """Of the checkpoint."""

    pod: str
    container: str
    resource: str
    ids: list[str]
    answer: bytes


@dataclasses.dataclass
class Claim:
    """In the cache of the DRA manager. A restart keeps all but `prepared`."""

    pods: set[str] = dataclasses.field(default_factory=set)
    cdi: list[str] = dataclasses.field(default_factory=list)
    prepared: bool = False


def repeated(number: int, values: Iterable[str | bytes]) -> bytes:
    return b"".join(field(number, each) for each in values)


def answer_of(entries: list[Entry]) -> Json:
    """What all these containers get together."""
    def all_of(number: int) -> list[bytes]:
        return [each for entry in entries for each in fields(entry.answer, number)]

    mounts, devices = ([{"containerPath": text(each, 1), "hostPath": text(each, 2)} for each in all_of(number)]
                       for number in (2, 3))
    return {"envs": {f"{at}:{text(each, 1)}": text(each, 2) for at, each in enumerate(all_of(1))},
            "mounts": mounts, "devices": devices, "cdiDevices": [text(each, 1) for each in all_of(5)]}


class Kubelet:
    def __init__(self, node: Node, version: str, wall: Callable[[], float], note: Callable[[str], None]) -> None:
        self.node, self.version, self.wall, self.note, self.lock = node, version, wall, note, threading.RLock()
        self.servers: list[Server] = []
        self.knows_pods = False  # only after the API server has answered
        self.active: dict[str, str] = {}  # the namespace of each pod
        self.completed: dict[str, str] = {}
        self.last_admitted = ""
        self.rejected: set[str] = set()
        self.entries: list[Entry] = []
        self.written: list[Entry] = []
        self.claims: dict[str, Claim] = {}
        self.streams: dict[Call, tuple[str, pathlib.Path]] = {}  # oldest first
        self.lists: dict[str, dict[str, bool]] = {}  # whether each ID is Healthy, by resource
        self.first_lists: dict[str, dict[str, bool]] = {}
        self.received: list[tuple[str, dict[str, bool]]] = []
        for folder in node.kubelet_dir, node.dir / "pod-resources":
            folder.mkdir(exist_ok=True)
        self.active["ndp"] = "gpu"
        self.show("ndp", "running")

    def start(self) -> None:
        for path in filter(pathlib.Path.is_socket, self.node.kubelet_dir.iterdir()):
            path.unlink(missing_ok=True)
        with self.lock:
            self.entries, self.lists, self.first_lists = list(self.written), {}, {}
            self.servers = [Server(self.node.dir / "pod-resources/kubelet.sock", self._pod_resources, self.wall()),
                            Server(self.node.kubelet_dir / "kubelet.sock", self._register, self.wall())]

    def stop(self) -> None:
        with self.lock:
            for each in [server.listener for server in self.servers] + [call.socket for call in self.streams]:
                with contextlib.suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)
            self.servers, self.streams, self.knows_pods, self.last_admitted = [], {}, False, ""
            for claim in self.claims.values():
                claim.prepared = False

    def served(self) -> dict[str, dict[str, bool]]:
        with self.lock:
            return {name: self.lists.get(name, {}) for name, _ in self.streams.values()}

    def admit(self, pod: str, resource: str, containers: dict[str, int]) -> list[Entry]:
        """Empty if it rejects the pod. Later containers first take the devices of the init container."""
        with self.lock:
            self.active[pod], self.last_admitted = "default", pod
        reusable: list[str] = []
        try:
            for name, count in containers.items():
                with self.lock:
                    self.forget_ended_pods()
                    path = next(path for served, path in reversed(self.streams.values()) if served == resource)
                    held = {id_ for entry in self.entries if entry.resource == resource for id_ in entry.ids}
                    free = [id_ for id_, healthy in self.lists[resource].items() if healthy and id_ not in held]
                ids = reusable[:count]
                if len(ids + free) < count:
                    raise StopIteration
                if len(ids) < count:
                    asked = repeated(1, free + ids) + repeated(2, ids) + bytes([3 << 3, count])
                    best = fields(self._ask(path, "GetPreferredAllocation", asked), 1)
                    ids = (ids + sorted(free, key=lambda id_: id_.encode() not in best))[:count]
                answer = self._ask(path, "Allocate", repeated(1, ids))
                reusable = ids if name == INIT else reusable[count:]
                with self.lock:
                    self.entries.append(Entry(pod, name, resource, ids, answer))
                    self._write_checkpoint()
        except NO_ANSWER:
            self.rejected.add(pod)
            self.end(pod, stays=True)
            return []
        return [entry for entry in self.entries if entry.pod == pod]

    def end(self, pod: str, stays: bool) -> None:
        """Its devices stay in memory until an admission or a List, and in the file until the next write."""
        with self.lock:
            if (namespace := self.active.pop(pod, "")) and stays:
                self.completed[pod] = namespace

    def forget_ended_pods(self) -> None:
        with self.lock:
            kept = {*self.active, self.last_admitted if self.version < "1.32" else ""}
            self.entries = [entry for entry in self.entries if entry.pod in kept or not self.knows_pods]

    def show(self, pod: str, stage: str) -> None:
        """Its cgroup and directory while it is "running", "rebooted", "completed" or "deleted"."""
        cgroup, folder = self.node.root / f"sys/fs/cgroup/kubepods/besteffort/pod{pod}", self.node.dir / "pods" / pod
        volume = folder / "volumes/kubernetes.io~projected/token"
        if stage == "running":
            for path in cgroup, volume, folder / "containers/main":
                path.mkdir(parents=True, exist_ok=True)
            if not (cgroup / "pids.current").exists():
                (cgroup / "pids.current").write_text("2\n")
        for path in [cgroup, volume, folder][: ["running", "rebooted", "completed", "deleted"].index(stage)]:
            shutil.rmtree(path, ignore_errors=True)

    def write_claims(self) -> None:
        state = [{"ClaimUID": uid, "PodUIDs": sorted(claim.pods)} for uid, claim in self.claims.items()]
        self._write(self.node.dir / "dra_manager_state", json.dumps({"ClaimInfoStateList": state}))

    @staticmethod
    def _ask(path: pathlib.Path, method: str, container: bytes) -> bytes:
        return bytes(fields(next(Call(path, PLUGIN + method, field(1, container)).messages), 1)[0])

    def _register(self, request: bytes) -> bytes | None:
        path, resource = self.node.kubelet_dir / text(request, 2), text(request, 3)
        with contextlib.suppress(*NO_ANSWER):
            next(Call(path, PLUGIN + "GetDevicePluginOptions").messages)
            with self.lock:
                if self.servers:
                    self.streams[call := Call(path, PLUGIN + "ListAndWatch")] = resource, path
                    call.socket.settimeout(None)
                    threading.Thread(target=self._watch, args=[call, resource, path], daemon=True).start()
                    return b""
        return None

    def _watch(self, call: Call, resource: str, path: pathlib.Path) -> None:
        with contextlib.suppress(OSError):
            for message in call.messages:
                listed = {text(each, 1): text(each, 2) == "Healthy" for each in fields(message, 1)}
                with self.lock:
                    if call not in self.streams:
                        return
                    self.note(f"    {path.name}: " + " ".join(
                        "-+"[healthy] + id_[:8] + id_[40:] for id_, healthy in listed.items()))
                    self.lists[resource] = listed
                    self.first_lists.setdefault(resource, listed)
                    self.received.append((resource, listed))
                    self._write_checkpoint()
        with self.lock:
            ours = [each for each, (name, _) in self.streams.items() if name == resource]
            if not self.streams.pop(call, None):
                return
            # Before 1.37, the end of any stream closes the newest one of its resource.
            if self.version < "1.37" and self.streams.pop(ours[-1], None):
                with contextlib.suppress(OSError):
                    ours[-1].socket.shutdown(socket.SHUT_RDWR)
            if self.version < "1.37" or len(ours) == 1:
                self.lists[resource] = dict.fromkeys(self.lists.get(resource, {}), False)

    def _pod_resources(self, request: bytes) -> bytes | None:
        def containers(pod: str) -> Iterable[bytes]:
            for entry in self.entries:
                if entry.pod == pod and entry.container != INIT:
                    yield field(1, entry.container) + field(2, field(1, entry.resource) + repeated(2, entry.ids))
            for uid, claim in self.claims.items():
                if pod in claim.pods:
                    devices = repeated(4, (field(1, field(1, name)) for name in claim.cdi))
                    yield field(1, "main") + field(5, field(2, uid) + field(3, "ns") + devices)

        if not self.servers:  # a connection has outlasted the kubelet
            return None
        if request:  # Get
            return b"" if self.version >= "1.34" else None
        with self.lock:
            self.forget_ended_pods()
            pods = self.active | (self.completed if self.version < "1.34" else {}) if self.knows_pods else {}
            return repeated(1, (field(1, pod) + field(2, space) + repeated(3, containers(pod))
                                for pod, space in pods.items()))

    def _write_checkpoint(self) -> None:
        self.written = list(self.entries)
        self._write(self.node.kubelet_dir / "kubelet_internal_checkpoint", {
            "PodDeviceEntries": [{"PodUID": each.pod, "ContainerName": each.container, "ResourceName": each.resource,
                                  "DeviceIDs": {"-1": each.ids}, "AllocResp": base64.b64encode(each.answer).decode()}
                                 for each in self.entries] or None,
            "RegisteredDevices": {name: [id_ for id_ in ids if ids[id_]] for name, ids in self.lists.items()}})

    @staticmethod
    def _write(path: pathlib.Path, data: object) -> None:
        path.with_name(".12345").write_text(json.dumps({"Data": data, "Checksum": 1}))
        path.with_name(".12345").rename(path)
