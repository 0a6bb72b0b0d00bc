"""A device plugin that lists devices with the health that a test gives them. It cannot allocate."""

import pathlib
import socket
import threading

from support.sim.dra import ACK, DATA, END_HEADERS, END_STREAM, HEADERS, PING, SETTINGS, Call, field
from support.sim.node import GPU, LIMIT_S

# The kubelet calls GetDevicePluginOptions and then ListAndWatch, so the headers need no decoding.
OPTIONS_STREAM, LIST_STREAM = 1, 3
PREFACE_BYTES = 24
RESPONSE = b"\x88\x00\x0ccontent-type\x10application/grpc"
TRAILERS = b"\x00\x0bgrpc-status\x010"


class ListingPlugin:
    def __init__(self, folder: pathlib.Path, devices: list[str]) -> None:
        self.health = dict.fromkeys(devices, "Healthy")
        self.path = folder / "listing.sock"
        with socket.socket(socket.AF_UNIX) as listener:
            listener.settimeout(LIMIT_S)
            listener.bind(str(self.path))
            listener.listen()
            call = Call(folder / "kubelet.sock", "/v1beta1.Registration/Register",
                        field(1, "v1beta1") + field(2, self.path.name) + field(3, GPU))
            self.kubelet = listener.accept()[0]
        threading.Thread(target=self._serve, daemon=True).start()
        assert list(call.messages) == [b""], "the kubelet has refused the registration"

    def withhold(self, device: str) -> None:
        self.health[device] = "Unhealthy"
        self._send_list()

    def close(self) -> None:
        self.kubelet.shutdown(socket.SHUT_RDWR)
        self.kubelet.close()
        self.path.unlink()

    def _send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.kubelet.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload)

    def _send_list(self) -> None:
        message = b"".join(field(1, field(1, name) + field(2, health)) for name, health in self.health.items())
        self._send(DATA, 0, LIST_STREAM, len(message).to_bytes(5) + message)

    def _serve(self) -> None:
        self._send(SETTINGS, 0, 0, b"")
        with self.kubelet.makefile("rb") as frames:
            frames.read(PREFACE_BYTES)
            while head := frames.read(9):
                kind, flags, stream = head[3], head[4], int.from_bytes(head[5:])
                payload = frames.read(int.from_bytes(head[:3]))
                if kind in (SETTINGS, PING) and not flags & ACK:
                    self._send(kind, ACK, 0, payload if kind == PING else b"")
                elif kind == HEADERS and stream == OPTIONS_STREAM:
                    self._send(HEADERS, END_HEADERS, stream, RESPONSE)
                    self._send(DATA, 0, stream, bytes(5))
                    self._send(HEADERS, END_HEADERS | END_STREAM, stream, TRAILERS)
                elif kind == HEADERS and stream == LIST_STREAM:
                    self._send(HEADERS, END_HEADERS, stream, RESPONSE)
                    self._send_list()
