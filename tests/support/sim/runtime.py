"""A stand-in for the CRI socket of a container runtime.

It reads its settings when it starts, and puts them into an answer that a real containerd has given (runtimes/).
tests/e2e/test_runtime_answers.py compares it with the real programs.
"""

from __future__ import annotations

import contextlib
import json
import pathlib
import re
import socket
import threading
import tomllib
from typing import Any

from support.sim.dra import ACK, DATA, END_HEADERS, END_STREAM, HEADERS, PING, SETTINGS, field

ANSWERS = pathlib.Path(__file__).parent / "runtimes"
OK, UNKNOWN, UNIMPLEMENTED = "0", "2", "12"


def read_settings(root: pathlib.Path, file: str) -> dict[str, Any]:
    """Those of the file, or of the last one that it imports."""
    path = root / file.lstrip("/")
    settings = tomllib.loads(path.read_text()) if path.exists() else {}
    imported = [each for pattern in settings.get("imports", []) for each in sorted(root.glob(pattern.lstrip("/")))]
    return tomllib.loads(imported[-1].read_text()) if imported else settings


def config_in_force(version: str, settings: dict[str, Any]) -> dict[str, Any]:
    """Versions 2.0 to 2.3 get the answer of 2.4, and the switch that they still have."""
    config: dict[str, Any] = json.loads((ANSWERS / f"containerd-{min(version, '2')}.json").read_text())
    cri: dict[str, Any] = next(iter(settings.get("plugins", {}).values()), {})
    if "1.7" <= version < "2.4":
        config["enableCDI"] = cri.get("enable_cdi", version > "2")
    if "cdiSpecDirs" in config:
        config["cdiSpecDirs"] = cri.get("cdi_spec_dirs", config["cdiSpecDirs"])
    config["containerd"]["defaultRuntimeName"] = cri.get("containerd", {}).get("default_runtime_name", "runc")
    config["containerd"]["runtimes"] |= cri.get("containerd", {}).get("runtimes", {})
    if "registry" in cri:
        config["registry"] = cri["registry"]
    return config


class Runtime:
    """Without a name, it serves no CRI."""

    def __init__(self, path: pathlib.Path, name: str, version: str, config: Any = None) -> None:
        self.version = field(2, name) + field(3, version) if name else b""
        self.status = field(2, field(1, "config") + field(2, json.dumps(config)))
        self.methods: set[str] = set()
        self.hangs = False
        self.refusals = 0  # so many calls fail, as while containerd looks for its containers
        self.path = path
        self.listener = socket.socket(socket.AF_UNIX)
        path.parent.mkdir(parents=True, exist_ok=True)
        self.listener.bind(str(path.with_name(".s")))
        self.listener.listen()
        path.with_name(".s").rename(path)
        threading.Thread(target=self.accept, daemon=True).start()

    def stop(self) -> None:
        """As containerd, it removes its socket."""
        self.path.unlink(missing_ok=True)
        self.listener.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        with self.listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, connection: socket.socket) -> None:
        def send(kind: int, flags: int, stream: bytes, payload: bytes) -> None:
            connection.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream + payload)

        def headers(*texts: tuple[str, str]) -> bytes:
            return b"".join(bytes([0, len(key)]) + key.encode() + bytes([len(value)]) + value.encode()
                            for key, value in texts)

        with connection, connection.makefile("rb") as frames, contextlib.suppress(OSError):
            frames.read(24)
            send(SETTINGS, 0, bytes(4), b"")
            method = ""
            while head := frames.read(9):
                kind, flags, stream, payload = head[3], head[4], head[5:], frames.read(int.from_bytes(head[:3]))
                if kind in (SETTINGS, PING) and not flags & ACK:
                    send(kind, ACK, stream, payload if kind == PING else b"")
                if kind == HEADERS:  # gRPC does not compress a path that it sends for the first time
                    found = re.search(rb"/runtime\.v1\.RuntimeService/(Version|Status)", payload)
                    method = found[1].decode() if found else "another"
                    self.methods.add(method)
                if kind != DATA or not flags & END_STREAM or self.hangs:
                    continue
                send(HEADERS, END_HEADERS, stream, headers((":status", "200"), ("content-type", "application/grpc")))
                if self.refusals:
                    self.refusals -= 1
                    send(HEADERS, END_HEADERS | END_STREAM, stream, headers(("grpc-status", UNKNOWN)))
                    continue
                if self.version:
                    message = self.version if method == "Version" else self.status
                    send(DATA, 0, stream, b"\0" + len(message).to_bytes(4) + message)
                send(HEADERS, END_HEADERS | END_STREAM, stream,
                     headers(("grpc-status", OK if self.version else UNIMPLEMENTED)))


RUNTIMES: dict[pathlib.Path, Runtime] = {}  # by the path of the socket


def stop_runtimes(root: pathlib.Path) -> None:
    """Those below the root, and those that earlier tests have left."""
    for path in list(RUNTIMES):
        if path.is_relative_to(root) or not path.exists():
            RUNTIMES.pop(path).stop()


def start_runtime(root: pathlib.Path, name: str) -> None:
    """At the socket with this name. For containerd, proc/700 has the version and the command line."""
    path = root / name
    stop_runtimes(path)
    if "crio" in name:
        RUNTIMES[path] = Runtime(path, "cri-o", "1.33.4")
        return
    if "dockerd" in name:
        RUNTIMES[path] = Runtime(path, "docker", "28.4.0")
        return
    version = (root / "proc/700/version").read_text()
    named = re.search(r"\0(?:-c|--config)[=\0]([^\0]*)", (root / "proc/700/cmdline").read_text())
    settings = read_settings(root, named[1] if named else "/etc/containerd/config.toml")
    has_cri = not any("cri" in each for each in settings.get("disabled_plugins", []))
    RUNTIMES[path] = Runtime(path, "containerd" * has_cri, f"v{version}.0", config_in_force(version, settings))
