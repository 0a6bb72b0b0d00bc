"""ndp asks nvidia-persistenced itself, because NVML in a container cannot. tests/driver has the real daemon."""

import contextlib
import signal
import socket
import struct
import threading

from support.sim.memory_limits import REASON, config, up
from support.sim.node import eventually


class Daemon:
    """Holds all GPUs. It answers only while `awake` is set."""

    def __init__(self, node):
        self.path = node.root / "run/nvidia-persistenced/socket"
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.unlink(missing_ok=True)
        self.mode, self.cut_off = 1, False
        self.awake = threading.Event()
        self.awake.set()
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(str(self.path))
        self.listener.listen()
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        with contextlib.suppress(OSError):
            while True:
                with self.listener.accept()[0] as client:
                    while question := client.recv(60, socket.MSG_WAITALL):
                        self.awake.wait()
                        reply = struct.pack("!I4s7I", 1 << 31 | 32, question[4:8], 1, 0, 0, 0, 0, 0, self.mode)
                        try:
                            client.sendall(reply)
                        except BrokenPipeError:
                            self.cut_off = True

    def kill(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def look_again(plugin):
    before = plugin.log().count("loading the configuration again")
    plugin.signal(signal.SIGHUP)
    eventually(lambda: plugin.log().count("loading the configuration again") > before, "it has the signal")
    return not plugin.conditions("persistence", reason=REASON)


def test_the_mode_follows_the_daemon_and_outlasts_its_silence(node):
    def until(enforced):
        eventually(lambda: look_again(plugin) == enforced, f"enforced: {enforced}", pause=0.1)

    up(node, "pcie-t4")
    node.sim("set --persistence 0")
    plugin = node.start_plugin(config=config(replicas=2, memoryLimit="1Gi"))
    node.wait_for(allocatable=8)
    until(False)
    killed = Daemon(node)
    until(True)
    killed.kill()
    until(False)

    daemon = Daemon(node)
    until(True)
    daemon.awake.clear()
    assert all(look_again(plugin) for _ in range(3))
    daemon.mode = 0
    daemon.awake.set()
    until(False)
    daemon.kill()
    assert not daemon.cut_off, "the real daemon would have died of SIGPIPE"
