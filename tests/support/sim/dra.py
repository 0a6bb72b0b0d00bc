"""The other sides of the DRA plugin on a simulated node: the kubelet's calls, and the agent's files.

tests/cluster has the real kubelet and agent. These can also misbehave.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import pathlib
import socket
from collections.abc import Iterator
from typing import Any

from support.sim.node import LIMIT_S, Node, Plugin, eventually

DRA = "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/"
REGISTRATION = "/pluginregistration.Registration/"
CLUSTER = {"nodeName": "n1", "api": "", "usable": True, "kubeletVersion": "v1.37.2", "serverVersion": "v1.37.2",
           "containerRuntimeVersion": "containerd://2.1.4"}
# The claims of a test are young, and would be spared by default.
EVICT_ANY_AGE = ("--dra-evict", "--dra-evict-min-age=0s")
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM = ACK = 1
END_HEADERS = 4


def field(number: int, value: str | bytes) -> bytes:
    """A text or a message in Protocol Buffers, of less than 16 KiB."""
    data = value.encode() if isinstance(value, str) else value
    size = [len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7]
    return bytes([number << 3 | 2, *size]) + data


def fields(message: bytes, number: int) -> list[Any]:
    """The values of one field of a message: bytes or numbers."""
    data = iter(message)

    def varint() -> int:
        byte = next(data)
        return byte if byte < 128 else byte & 127 | varint() << 7

    found = []
    for key in data:
        value = varint()
        content = bytes(itertools.islice(data, value)) if key & 7 == 2 else value
        if key >> 3 == number:
            found.append(content)
    return found


def text(message: bytes, number: int) -> str:
    return b"".join(fields(message, number)).decode()


class Call:
    """One gRPC call, on a connection of its own."""

    def __init__(self, path: pathlib.Path, method: str, request: bytes = b"", timeout_s: int = 0) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(LIMIT_S)
        self.socket.connect(str(path))
        headers = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "localhost", "te": "trailers",
                   "content-type": "application/grpc", **({"grpc-timeout": f"{timeout_s}S"} if timeout_s else {})}
        block = b"".join(bytes([0, len(key)]) + key.encode() + bytes([len(value)]) + value.encode()
                         for key, value in headers.items())
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(SETTINGS, 0, 0, b"")
        self.send(HEADERS, END_HEADERS, 1, block)
        self.send(DATA, END_STREAM, 1, b"\0" + len(request).to_bytes(4) + request)
        self.messages = self.read()

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        # A plugin that has ended may have answered before.
        with contextlib.suppress(BrokenPipeError):
            self.socket.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload)

    def read(self) -> Iterator[bytes]:
        data = b""
        with self.socket, self.socket.makefile("rb") as frames:
            while head := frames.read(9):
                kind, flags, payload = head[3], head[4], frames.read(int.from_bytes(head[:3]))
                if kind in (SETTINGS, PING) and not flags & ACK:
                    self.send(kind, ACK, 0, payload if kind == PING else b"")
                if kind == RESET or (kind == HEADERS and flags & END_STREAM):
                    return
                if kind == DATA and payload:
                    data += payload
                    for stream in 0, 1:
                        self.send(WINDOW_UPDATE, 0, stream, len(payload).to_bytes(4))
                while len(data) >= (end := 5 + int.from_bytes(data[1:5])):
                    yield data[5:end]
                    data = data[end:]

    def outcomes(self) -> dict[str, Any]:
        """Of Prepare, by UID: the error, or a list of (request, pool, device, CDI name)."""
        results = {text(entry, 1): fields(entry, 2)[0] for entry in fields(next(self.messages), 1)}
        return {uid: text(result, 2) or [tuple(text(device, n) for n in (1, 2, 3, 4)) for device in fields(result, 1)]
                for uid, result in results.items()}

    def health(self) -> dict[str, tuple[str, str]]:
        """The next message of a stream, by device: its health and message."""
        return {text(fields(device, 1)[0], 2):
                (["Unknown", "Healthy", "Unhealthy"][sum(fields(device, 2))], text(device, 5))
                for device in fields(next(self.messages), 1)}


def claims_call(path: pathlib.Path, method: str, *uids: str, timeout_s: int = 0) -> Call:
    claims = b"".join(field(1, field(1, "ns") + field(2, uid) + field(3, uid)) for uid in uids)
    return Call(path, f"{DRA}Node{method}Resources", claims, timeout_s)


def results(*devices: str, **more: Any) -> list[dict[str, Any]]:
    return [{"request": "gpu", "pool": "n1", "device": device, **more} for device in devices]


class Dra:
    """One instance of the plugin, with its agent's directory. Each claim is named like its UID."""

    def __init__(self, node: Node, name: str = "agent", **cluster: Any) -> None:
        self.node = node
        self.registry = node.dir / "plugins_registry"
        self.agent = node.dir / name
        for folder in self.registry, self.agent, node.kubelet_dir:
            folder.mkdir(exist_ok=True)
        self.answered: list[Any] = []
        self.say(**cluster)

    def start(self, *args: str, **more: Any) -> Plugin:
        self.others = set(self.registry.glob("*.sock"))
        self.plugin = self.node.start_plugin(f"--agent-dir={self.agent}", *args, **more)
        return self.plugin

    def serve(self, *args: str, **more: Any) -> Plugin:
        """With DRA, until it is ready."""
        self.start("--api=dra", *args, **more)
        self.register()
        eventually(lambda: self.plugin.get("/readyz")[0] == 200 and self.devices(), "it offers devices")
        return self.plugin

    # -- the agent --------------------------------------------------------------------------------
    def write(self, name: str, content: dict[str, Any] | str) -> None:
        (self.agent / ".new").write_text(content if isinstance(content, str) else json.dumps({"version": 1} | content))
        (self.agent / ".new").rename(self.agent / f"dra-{name}.json")

    def read(self, name: str) -> Any:
        return json.loads((self.agent / f"dra-{name}.json").read_text())

    def say(self, **cluster: Any) -> None:
        self.write("cluster", CLUSTER | cluster)

    def devices(self) -> dict[str, Any]:
        with contextlib.suppress(FileNotFoundError):
            return {device["name"]: device for device in self.read("slices").get("devices", [])}
        return {}

    def taints(self) -> dict[str, list[str]]:
        return {name: [f"{each['key'].removeprefix('gpu.nvidia.com/')}={each.get('value', '')}:{each['effect']}"
                       for each in device["taints"]]
                for name, device in self.devices().items() if "taints" in device}

    def name_of(self, uuid: str) -> str:
        return next(name for name, each in self.devices().items() if each["attributes"]["uuid"]["string"] == uuid)

    def question(self, uid: str) -> str:
        """The latest one about the claim that has no answer."""

        def latest() -> str:
            return [each["request"] for each in self.read("asked")["claims"]
                    if each["uid"] == uid and each["request"] not in self.answered][-1]

        return str(eventually(latest, f"the plugin asks for {uid}"))

    def answer(self, **answers: dict[str, Any]) -> None:
        written = [
            {"request": self.question(uid), "uid": uid, "pods": [{"name": f"pod-{uid}", "uid": f"uid-{uid}"}]} | answer
            for uid, answer in answers.items()]
        self.write("answers", {"answers": written})
        self.answered += [each["request"] for each in written]

    # -- the kubelet ------------------------------------------------------------------------------
    def register(self) -> None:
        self.socket = eventually(lambda: set(self.registry.glob("*.sock")) - self.others, "a new socket").pop()
        self.info = next(Call(self.socket, REGISTRATION + "GetInfo").messages)
        assert list(Call(self.socket, REGISTRATION + "NotifyRegistrationStatus", bytes([1 << 3, 1])).messages) == [b""]

    def call(self, method: str, *uids: str, timeout_s: int = 0) -> Call:
        return claims_call(self.socket, method, *uids, timeout_s=timeout_s)

    def prepare(self, uid: str, *devices: str, **more: Any) -> Any:
        """Without devices, the agent stays silent."""
        call = self.call("Prepare", uid)
        if devices:
            self.answer(**{uid: {"results": results(*devices, **more)}})
        return call.outcomes()[uid]

    def refusal(self, uid: str, *devices: str, **more: Any) -> str:
        """Why a claim still waits near the end of a short call. On a busy machine that takes several calls."""
        for timeout_s in 2, 5, 20:
            call = self.call("Prepare", uid, timeout_s=timeout_s)
            if devices:
                self.answer(**{uid: {"results": results(*devices, **more)}})
            with contextlib.suppress(StopIteration):
                why = call.outcomes()[uid]
                assert isinstance(why, str), why
                if not devices or ("has not answered" not in why and "not checked yet" not in why):
                    return why
        raise AssertionError("no answer came in time")

    def unprepare(self, uid: str) -> None:
        (entry,) = fields(next(self.call("Unprepare", uid).messages), 1)
        assert (text(entry, 1), fields(entry, 2)) == (uid, [b""])

    def watch(self, version: str = "v1") -> Call:
        return Call(self.socket, f"/{version}.DRAResourceHealth/NodeWatchResources")

    # -- the runtime ------------------------------------------------------------------------------
    def cdi_file(self, uid: str) -> pathlib.Path:
        return self.node.dir / "cdi" / f"k8s.gpu.nvidia.com-claim_{uid}.yaml"

    def nodes(self, uid: str) -> list[str]:
        """The device nodes that only this claim's containers get."""
        return [each["path"] for device in json.loads(self.cdi_file(uid).read_text())["devices"]
                for each in device["containerEdits"]["deviceNodes"] if "/dri/" not in each["path"]]
