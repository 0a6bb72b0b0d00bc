"""When ndp queries the persistence mode.

It also asks nvidia-persistenced itself, because NVML in a container cannot. tests/driver has the real daemon.
"""

import contextlib
import resource
import signal
import socket
import struct
import threading

import pytest
import yaml

from support.sim import shares
from support.sim.memory_limits import REASON, config, up
from support.sim.mps import Mps
from support.sim.node import GPU, eventually
from support.sim.smi import Smi

QUERY, SCAN = "nvmlDeviceGetPersistenceMode", "nvmlDeviceGetCount_v2"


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


def test_only_memory_limits_make_ndp_query_the_mode(node):
    def queries_in_two_scans():
        node.until_called(SCAN, 2)
        before = node.calls().get(QUERY, 0)
        node.until_called(SCAN, 2)
        return node.calls().get(QUERY, 0) - before

    often = {"version": "v1", "rescanInterval": "200ms"}
    plain, limited = config(replicas=2) | often, config(replicas=3, memoryLimit="1Gi") | often
    up(node, "pcie-t4")
    plugin = node.start_plugin(config=plain)
    node.wait_for(allocatable=8)
    assert not node.calls().get(QUERY)

    file = node.dir / "next.yaml"
    file.write_text(yaml.safe_dump(limited))
    for mode in 0, 1:
        node.sim(f"set --persistence {mode}")
        assert ("persistence" in node.ndp("config", "diff", str(file))) == (mode == 0)
        assert queries_in_two_scans() == 0

    node.write_config(limited)
    node.wait_for(allocatable=12)
    assert queries_in_two_scans() > 0 and REASON not in plugin.log()
    node.write_config(plain)
    node.wait_for(allocatable=8)
    assert queries_in_two_scans() == 0


def test_a_reload_that_enables_memory_shares_queries_the_mode_at_once(node):
    dra = shares.up(node)
    plugin = dra.serve(config={"rescanInterval": "1h"})
    assert not node.calls().get(QUERY)
    node.write_config({"rescanInterval": "1h", "dra": {"memoryShares": True}})
    eventually(lambda: plugin.status()["gpus"][0].get("memoryShares") == "enforced", "limits are enforced")
    assert REASON not in plugin.log()


@pytest.mark.skipif(resource.getrlimit(resource.RLIMIT_NOFILE)[1] <= 4096, reason="the hard limit is already low")
def test_the_plugin_and_its_nvidia_smi_have_a_low_file_limit_but_mps_keeps_its_own(node):
    def limits(pid):
        return resource.prlimit(pid, resource.RLIMIT_NOFILE)

    node.up("pcie-t4", "--gpus", "1")
    smi = Smi(node)
    with contextlib.closing(Mps(node)) as daemon:
        plugin = daemon.start_plugin({"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}}, capacity=2)
        daemon.start()
        node.wait_for(allocatable=2)
        assert limits(plugin.process.pid) == (4096, 4096) and limits(daemon.process.pid)[1] == limits(0)[1]
        assert not node.calls().get(QUERY)
        smi.script.write_text(smi.script.read_text().replace("status=$?", "status=$?; ulimit -Hn >limit"))
        node.ndp("reset", "0", "--dry-run")
        assert (smi.folder / "limit").read_text() == "4096\n"
