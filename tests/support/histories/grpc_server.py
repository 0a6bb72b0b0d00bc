"""A minimal gRPC server for the sockets of the kubelet."""

from __future__ import annotations

import contextlib
import os
import pathlib
import socket
import threading
from collections.abc import Callable

from support.sim.dra import ACK, DATA, END_HEADERS, END_STREAM, HEADERS, PING, SETTINGS


class Server:
    """Of unary gRPC calls. The request alone must tell the method; None is an error."""

    def __init__(self, path: pathlib.Path, handle: Callable[[bytes], bytes | None], wall: float) -> None:
        self.handle, self.listener = handle, socket.socket(socket.AF_UNIX)
        self.listener.bind(str(new := path.with_name(".new")))
        self.listener.listen()
        os.utime(new, (wall, wall))
        new.rename(path)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with self.listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self.listener.accept()[0]], daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        def send(kind: int, flags: int, payload: bytes) -> None:
            connection.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream + payload)

        with connection, connection.makefile("rb") as frames, contextlib.suppress(OSError):
            frames.read(24)
            stream, request = bytes(4), b""
            send(SETTINGS, 0, b"")
            while head := frames.read(9):
                kind, flags, stream, payload = head[3], head[4], head[5:], frames.read(int.from_bytes(head[:3]))
                if kind in (SETTINGS, PING) and not flags & ACK:
                    send(kind, ACK, payload if kind == PING else b"")
                request += payload if kind == DATA else b""
                if kind == DATA and flags & END_STREAM:
                    reply, request = self.handle(request[5:]), b""
                    send(HEADERS, END_HEADERS, b"\x88\0\x0ccontent-type\x10application/grpc")
                    if reply is not None:
                        send(DATA, 0, b"\0" + len(reply).to_bytes(4) + reply)
                    send(HEADERS, END_HEADERS | END_STREAM, b"\0\x0bgrpc-status\1" + (b"2" if reply is None else b"0"))
