"""MPS on a Debian node. Each test runs with NVIDIA's control program and with the simulator's stand-in."""

import contextlib
import os
import signal
import socket
import stat
import subprocess
import sys

import pytest

from support import realdriver
from support.sim.mps import Mps
from support.sim.node import GPU, LIMIT_S, eventually, logged

CONTROL = "usr/bin/nvidia-cuda-mps-control"
GET = "get_default_device_pinned_mem_limit"
SET = "set_default_device_pinned_mem_limit"
NO_GPU = "Failed to start : no CUDA-capable device is detected"


def config(watchdog="60s", **limits):
    # Without GPU 0, so that positions differ from indices.
    return {"devices": {"exclude": [0]}, "health": {"watchdog": watchdog, "polling": {"interval": "200ms"}},
            "sharing": {"mps": {"resources": [{"name": GPU, "replicas": 4, **limits}]}}}


class DebianMps(Mps):
    def __init__(self, node, branch, real):
        super().__init__(node)
        self.branch, self.real = branch, real
        node.up("pcie-t4", "--gpus", "3")
        stand_in = (node.root / CONTROL).rename(node.dir / "stand-in")
        realdriver.install(node, branch)
        if not real:
            stand_in.replace(node.root / CONTROL)
            self.simulate("one-user one-session no-gpu" + " no-status" * (branch == "535"))
        self.env["PATH"] = str(node.dir / "nothing")

    def serve(self):
        plugin = self.start_plugin(config())
        self.start()
        self.node.wait_for(allocatable=8)
        return plugin

    def ask_once(self, commands):
        """Nothing if another front end is connected. Otherwise a percentage, and then the answer."""
        with contextlib.suppress(subprocess.CalledProcessError):
            return super().ask(f"get_default_active_thread_percentage\n{commands}")
        return ""

    def ask(self, commands):
        return eventually(lambda: self.ask_once(commands), "it takes commands").partition("\n")[2]

    def limits(self):
        return self.ask(f"get_default_active_thread_percentage\n{GET} 0\n{GET} 1\n{GET} 2\n").split()

    def failing_client(self):
        """A program's first CUDA call. Without a GPU, no server starts."""
        if self.real:
            libcuda = realdriver.root(self.branch) / realdriver.LIBRARIES / "libcuda.so.1"
            code = f"import ctypes; assert ctypes.CDLL('{libcuda}').cuInit(0) == 805"
            subprocess.run([sys.executable, "-c", code], env={"CUDA_MPS_PIPE_DIRECTORY": str(self.pipe)},
                           timeout=LIMIT_S, check=True)
            return
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(LIMIT_S)
            connection.connect(str(self.pipe / "control"))
            connection.sendall(b"client 4711\n")
            assert connection.recv(1) == b""

    def logged(self, **fields):
        return logged(self.log_path.read_text(), **fields)


@pytest.fixture(params=[f"{branch}-{kind}" for branch in realdriver.BRANCHES for kind in ["real", "standin"]])
def mps(node, request):
    branch, kind = request.param.split("-")
    made = DebianMps(node, branch, kind == "real")
    yield made
    made.close()


def test_what_the_control_daemon_answers(node, mps):
    node.write_config(config() | {"health": {"polling": {"interval": "1h"}}, "rescanInterval": "1h"})
    mps.start()
    eventually(mps.served, "MPS is ready")
    old = mps.branch == "535"
    for commands, answer in [
        (f"{SET} 0 1023M\n{GET} 0", "1023M"),
        (f"{SET} 0 2047M\n{GET} 0", "1G"),
        (f"{SET} 31 5G\n{GET} 31", "5G"),
        (f"{SET} 32 5G\n{GET} 32", ""),
        (f"{SET} {node.uuid(2)} 9G\n{GET} 1", "3G"),
        (f"{GET} 0", ""),  # the UUID has removed it
        ("set_default_active_thread_percentage 33", "33.0"),
        ("set_default_active_thread_percentage 101", "33.0"),
        ("get_server_list", ""),
        ("get_server_status 7", 'Unknown command "get_server_status"' if old else "Server 7 not found"),
        ("get_client_list 7", "Server 7 not found"),
        ("get_active_thread_percentage 7", "Server 7 not found"),
        ("set_active_thread_percentage 7 25", "Server 7 not found"),
        ("get_device_pinned_mem_limit 7 0", "Server 7 not found"),
        ("set_device_pinned_mem_limit 7 0 1G", "Server 7 not found"),
        ("start_server -uid 0", ""),
    ]:
        assert mps.ask(commands + "\n") == answer, commands
    files = {"control", "control_lock", "control_privileged", "log"}
    assert set(os.listdir(mps.pipe)) == (files if old else files | {"nvidia-cuda-mps-control.pid"})
    assert stat.filemode((mps.pipe / "control").stat().st_mode) == "srw-rw-rw-"
    assert os.listdir(mps.pipe.parent / "log") == []


def test_the_limits_are_in_force_and_stay_so(node, mps):
    plugin = mps.serve()
    assert mps.limits() == ["25.0", "3G", "3G"]
    assert [each["reason"] for each in plugin.conditions("Mps")] == ["MpsOneUser"]
    node.write_config(config(memoryLimit="900Mi", computeLimit=40))
    wanted = ["40.0", "900M", "900M"]
    eventually(lambda: mps.limits() == wanted, "the new limits are set", pause=0.1)
    for command in [f"{SET} 1 15G\n", f"{SET} 0 0M\n", "set_default_active_thread_percentage 100\n"]:
        mps.ask(command)
        eventually(lambda: mps.limits() == wanted, "the limits are set again", pause=0.1)


def test_an_open_session_of_an_administrator_does_not_end_mps(node, mps):
    plugin = mps.serve()
    control = eventually(mps.control, "it runs")
    with contextlib.ExitStack() as sessions:

        def locked_out():
            if mps.ask_once(""):  # the last one was turned away itself
                sessions.enter_context(subprocess.Popen([node.root / CONTROL], stdin=subprocess.PIPE,
                                                        env={"CUDA_MPS_PIPE_DIRECTORY": str(mps.pipe)}))
            return plugin.conditions("another", reason="MpsLimitsUnchecked")

        node.write_config(config(watchdog="3s"))
        eventually(locked_out, "the session is reported", pause=0.1)
        assert not plugin.conditions(reason="MpsNotReady")
    eventually(lambda: not plugin.conditions(reason="MpsLimitsUnchecked"), "the limits are read again")
    assert eventually(mps.control, "it runs") == control


def test_a_new_control_daemon_has_the_limits(node, mps):
    mps.serve()

    def started(times):
        eventually(lambda: len(mps.logged(line="Starting control daemon")) == times and mps.served(), "MPS is ready")
        assert mps.limits() == ["25.0", "3G", "3G"]

    os.kill(eventually(mps.control, "it runs"), signal.SIGKILL)
    started(2)
    mps.process.kill()  # its control daemon stays behind
    mps.process.wait()
    mps.start()
    started(3)


def test_a_server_that_does_not_start_is_explained_and_counted_once(node, mps):
    plugin = mps.serve()
    mps.failing_client()
    eventually(lambda: len(mps.logged(line="exited with status 1")) == 6, "all attempts have failed")
    assert len(mps.logged(line=NO_GPU)) == 6
    assert mps.logged(delay="") == mps.logged(delay="1s") != []
    eventually(lambda: plugin.conditions(NO_GPU, reason="MpsServerFailed") and not plugin.conditions(blocks=True),
               "the GPUs are offered again, and the reason stays")
    assert "server.log" not in mps.log_path.read_text()
    mps.process.terminate()
    assert mps.process.wait(LIMIT_S) == 0
    assert mps.logged(line="Exit with status 1")


def test_missing_parts_of_the_driver_are_named(node, mps):
    server = node.root / "usr/sbin/nvidia-cuda-mps-server"
    away = server.rename(node.dir / "away")
    for file in (node.root / realdriver.LIBRARIES).glob("libcuda.so.*.*"):
        file.write_text("damaged")
    plugin = mps.start_plugin(config())
    mps.start()
    eventually(lambda: plugin.conditions(server.name, reason="MpsNotReady", blocks=True), "the server is missed")
    away.rename(server)
    eventually(mps.served, "MPS runs")
    mps.failing_client()
    eventually(lambda: plugin.conditions("libcuda.so", reason="MpsServerFailed"), "the library is named")
