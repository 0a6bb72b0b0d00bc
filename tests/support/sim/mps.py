"""`mps-control-daemon` on a simulated node, with a stand-in for NVIDIA's program."""

import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
from collections.abc import Iterator

from support.sim.node import BIN, GPU, LIMIT_S, eventually


class Client:
    """A client with a process of its own. The test has its connection."""

    def __init__(self, pipe: pathlib.Path, command: tuple[str, ...] = ("sh", "-c", "echo; exec cat")) -> None:
        """The command prints a line when it is ready, and ends with its standard input."""
        self.connection = socket.socket(socket.AF_UNIX)
        try:
            self.connection.connect(str(pipe / "control"))
        except OSError:
            self.connection.close()
            raise
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdout and self.process.stdout.readline()
        self.pid = self.process.pid
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # the control daemon has just ended
            self.connection.sendall(f"client {self.pid}\n".encode())

    def exit(self) -> None:
        """The process stays a zombie until `close`."""
        assert self.process.stdin
        self.process.stdin.close()
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        self.connection.close()

    def close(self) -> None:
        with self.process, self.connection:
            pass


class Mps:
    """The program and its clients."""

    def __init__(self, node, config="config.yaml"):
        self.node = node
        self.config = node.dir / config
        self.root = node.root / "mps"
        self.pipe = self.root / GPU / "pipe"
        self.log_path = node.dir / "mps.log"
        self.process = None
        self.plugin_args = ["--mps-root=/run/nvidia/mps", f"--mps-root-ctr-path={self.root}"]
        self.env = os.environ | {"PATH": f"{node.root}/usr/bin:{os.environ['PATH']}",
                                 "KUBELET_SOCKET": str(node.kubelet_dir / "kubelet.sock")}

    def start(self, verbosity: int = 4) -> None:
        """Only the debug log names the clients, and `client` waits for that."""
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [str(BIN / "mps-control-daemon"), f"--config-file={self.config}",
                 f"--driver-root-ctr-path={self.node.root}", f"--host-root={self.node.root}",
                 f"--mps-root-ctr-path={self.root}", f"--v={verbosity}"],
                stdout=log, stderr=log, env=self.env)  # fmt: skip

    def start_plugin(self, config, capacity=8):
        self.node.start_kubelet()
        plugin = self.node.start_plugin(*self.plugin_args, config=config)
        self.node.wait_for(capacity=capacity)
        return plugin

    def control(self):
        """The PID of the MPS control daemon that runs."""
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        for pid in children:
            with contextlib.suppress(OSError):  # front ends come and go
                if b"\0-f\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes():
                    return int(pid)
        raise LookupError("no MPS control daemon runs")

    def ask(self, command):
        env = self.env | {"CUDA_MPS_PIPE_DIRECTORY": str(self.pipe)}
        done = subprocess.run([self.node.root / "usr/bin/nvidia-cuda-mps-control"], input=command, text=True,
                              capture_output=True, timeout=LIMIT_S, env=env, check=True)
        return done.stdout.strip()

    @contextlib.contextmanager
    def client(self, user=0):
        """A process that uses the GPUs through MPS."""

        def count():
            # A client's second announcement follows the line about its context 0.
            first = rf'(?m)(?<!Context ID: 0}}"\n)^.*NEW CLIENT {os.getpid()} '
            return len(re.findall(first, self.log_path.read_text()))

        before = count()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.pipe / "control"))
            connection.sendall(f"client {os.getpid()} {user}\n".encode())
            eventually(lambda: count() > before, "it is a client")
            yield connection

    @contextlib.contextmanager
    def client_process(self, *command: tuple[str, ...]) -> Iterator[Client]:
        with contextlib.closing(Client(self.pipe, *command)) as client:
            eventually(lambda: f"NEW CLIENT {client.pid} " in self.log_path.read_text(), "it is a client")
            yield client

    def log_as_server(self, line: str) -> None:
        """Servers write into the output of their control daemon."""
        with pathlib.Path(f"/proc/{self.control()}/fd/1").open("w") as output:
            output.write(f"[2026-01-01 00:00:00.000 Server     1] {line}\n")

    def served(self, resource=GPU):
        """The UUIDs of the GPUs; OSError while the resource is not ready."""
        return (self.root / resource / ".started").read_text().split()

    def modes(self):
        """The compute modes of the GPUs: 0 default, 3 exclusive process."""
        done = subprocess.run([str(BIN / "ndp"), "inventory", f"--driver-root-ctr-path={self.node.root}"],
                              capture_output=True, text=True, timeout=LIMIT_S, check=True)
        return [gpu["health"]["computeMode"] for gpu in json.loads(done.stdout)["gpus"]]

    def simulate(self, words):
        (self.node.root / ".ndp-sim/mps").write_text(words)

    def close(self):
        """Also cleans up after a killed program."""
        if self.process and self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        for program in pathlib.Path("/proc").glob("[0-9]*/exe"):
            with contextlib.suppress(OSError):
                if os.readlink(program).startswith(f"{self.node.root}/usr/bin/"):
                    os.kill(int(program.parent.name), signal.SIGKILL)
