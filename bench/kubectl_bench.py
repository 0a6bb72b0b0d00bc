#!/usr/bin/env python3
"""Rounds, requests, processor time and peak memory of each command of `kubectl ndp`, in clusters of several sizes.

The API server is a stand-in with TLS, gzip and pages (large_cluster.py). It answers only when the program sleeps, and
then answers all open requests. So a round is a round trip that the user waits for, whatever the load of this machine.
Handshakes are not counted. The exit status is 1 if a command misses a target. NDP_BIN_DIR has the programs.
"""

import argparse
import contextlib
import dataclasses
import functools
import os
import pathlib
import re
import selectors
import socket
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable

import harness
from large_cluster import GPUS, NODE, POD, POOL, Cluster, compact

# For the built-in client, with up to 3,000 nodes. The limit of memory also holds with 5,000.
MOST_MIB, MOST_MIB_OF_WHY, MOST_IN_FLIGHT = 64, 32, 20
MOST_ROUNDS = {"top": 320, "top-json": 320, "top-team": 15, "move": 50, "move-named": 50}


def commands(cluster: Cluster) -> dict[str, tuple[list[str], str, int]]:
    """The arguments of each command, a pattern, and how often its output must have that pattern."""
    nodes, pool = cluster.nodes, min(cluster.nodes, POOL)
    move = ["move", "--dry-run", "--to", "device-plugin" if cluster.dra else "dra"]
    return {
        "overview": ([], r"H100 +8 +[78] +8 ", nodes),
        "overview-json": (["-o", "json"], '"model": "H100"', nodes),
        "why-pending": (["why", "ml/waiting"], rf"0 on {nodes} nodes|{NODE}0\b.*{NODE}2\b", 1),
        "why-running": (["why", f"ml/{POD}1"], "It uses GPU 1 ", 1),
        "why-daemonset": (["why", "ds/workers", "-n", "gpu"], f"DaemonSet workers, running: {nodes}\n", 1),
        "top": (["top"], "90%", nodes * GPUS),
        "top-json": (["top", "-o", "json"], '"loadPercent": 90', nodes * GPUS),
        "top-team": (["top", "-n", "small"], "90%", 1),
        "node": (["node", f"{NODE}0", "status"], "--namespace=gpu", 1),
        "observe": (["observe", "-n", "ndp-observe"], rf"(?m)^{NODE}\d+ +\d+ +\d+ +8 ", nodes),
        "observe-json": (["observe", "-n", "ndp-observe", "-o", "json"], '"gpus": 8', nodes),
        "migrate": (["migrate"], "Values for ndp's chart", 1),
        "check": (["check", "ndp", "-n", "gpu"], f"on {nodes} of {nodes} nodes", 1),
        "move": ([*move, "-l", "pool=a"], "can move to", pool),
        "move-named": ([*move, *(f"{NODE}{i}" for i in range(pool))], "can move to", pool),
        "version": (["version"], r"(?m)\A.*\d+\.\d+", 1),
    }


@dataclasses.dataclass
class Cost:
    rounds: int = 0
    requests: int = 0
    in_flight: int = 0
    seconds: float = 0
    mib: float = 0
    output: str = ""


def status_of(pid: str) -> str:
    with contextlib.suppress(OSError):
        return pathlib.Path(f"/proc/{pid}/status").read_text()
    return ""


def peak_mib(pid: str) -> float:
    """Of a process and its children. That of wait4 would include this script's memory."""
    own = re.search(r"VmHWM:\s+(\d+)", status_of(pid))
    with contextlib.suppress(OSError):
        children = pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return (int(own[1]) / 1024 if own else 0) + sum(map(peak_mib, children))
    return 0


class Server:
    def __init__(self, folder: pathlib.Path, kubectl: str) -> None:
        """Without `kubectl`, the program uses its built-in client."""
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                        "-keyout", "key", "-out", "ca", "-subj", "/CN=api", "-addext", "subjectAltName=IP:127.0.0.1"],
                       cwd=folder, check=True, capture_output=True)
        self.folder, self.counts_rounds = folder, not kubectl
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(folder / "ca", folder / "key")
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=256)
        self.listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        (folder / "kubeconfig").write_text(compact({
            "current-context": "c", "users": [{"name": "u", "user": {"token": "t"}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": f"https://127.0.0.1:{self.listener.getsockname()[1]}",
                                                   "certificate-authority": "ca"}}]}))
        # `kubectl ndp node` ends by becoming `kubectl exec`, which is not measured.
        otherwise = f'exec {kubectl} "$@"' if kubectl else "exit 1"
        (folder / "kubectl").write_text(f'#!/bin/sh\ncase " $* " in *" exec "*) echo "$@" ;; *) {otherwise} ;; esac\n')
        (folder / "kubectl").chmod(0o755)

    def receive(self, sockets: selectors.BaseSelector, ready: socket.socket) -> list[tuple[socket.socket, str]]:
        """The request that has arrived, if any."""
        with contextlib.suppress(OSError):  # the client has left
            if ready is self.listener:
                sockets.register(self.tls.wrap_socket(ready.accept()[0], server_side=True), selectors.EVENT_READ)
            elif request := ready.recv(65536):
                return [(ready, request.split()[1].decode())]
        if ready is not self.listener:
            sockets.unregister(ready)
            ready.close()
        return []

    def serve(self, pid: str, response: Callable[[str], bytes]) -> Cost:
        """Until the process has ended."""
        cost = Cost()
        held: list[tuple[socket.socket, str]] = []
        with selectors.DefaultSelector() as sockets:
            sockets.register(self.listener, selectors.EVENT_READ)
            while "State:\tZ" not in (status := status_of(pid)):
                cost.mib = max(cost.mib, peak_mib(pid))
                waits = bool(held) and ("State:\tS" in status or not self.counts_rounds)
                events = sockets.select(0 if waits else 0.002)
                for key, _ in events:
                    assert isinstance(key.fileobj, socket.socket)
                    held += self.receive(sockets, key.fileobj)
                if waits and not events:
                    cost.rounds += self.counts_rounds
                    cost.requests += len(held)
                    cost.in_flight = max(cost.in_flight, len(held))
                    for client, target in held:
                        with contextlib.suppress(OSError):
                            client.sendall(response(target))
                    held = []
        return cost

    def measure(self, program: str, arguments: list[str], response: Callable[[str], bytes]) -> Cost:
        env = {"HOME": str(self.folder), "KUBECONFIG": f"{self.folder}/kubeconfig", "PATH": str(self.folder)}
        with tempfile.TemporaryFile("w+") as output:
            process = subprocess.Popen([program, *arguments], env=env, stdin=subprocess.DEVNULL, stdout=output,
                                       stderr=output)
            cost = self.serve(str(process.pid), response)
            _, status, used = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            output.seek(0)
            cost.seconds, cost.output = used.ru_utime + used.ru_stime, output.read()
        if process.returncode != 0:
            sys.exit(f"{program} {' '.join(arguments[:6])}: exit status {process.returncode}\n{cost.output[-2000:]}")
        return cost


def missed_targets(name: str, nodes: int, cost: Cost) -> list[str]:
    most_mib = MOST_MIB_OF_WHY if name.startswith("why") else MOST_MIB
    limits = {"MiB": (cost.mib, most_mib if nodes <= 5000 else None),
              "requests in flight": (cost.in_flight, MOST_IN_FLIGHT),
              "rounds": (cost.rounds, MOST_ROUNDS.get(name) if nodes <= 3000 else None)}
    return [f"{name} with {nodes:,} nodes: more than {most} {unit}" for unit, (value, most) in limits.items()
            if most and value > most]


def row(costs: list[Cost]) -> str:
    columns = [[f"{cost.rounds:,}" if cost.rounds else "-", f"{cost.requests:,}", f"{cost.seconds:.2f}",
                f"{cost.mib:.1f}"] for cost in costs]
    cells = [" / ".join(pair) for pair in zip(*columns, strict=True)]
    return " | ".join(cells + ["same" if costs[0].output == other.output else "differs" for other in costs[1:]])


def main() -> int:
    names = list(commands(Cluster(0)))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", default=f"{os.environ['NDP_BIN_DIR']}/kubectl-ndp")
    parser.add_argument("--other", help="another kubectl-ndp, whose figures follow a slash")
    parser.add_argument("--commands", nargs="+", choices=names, default=names, metavar="NAME", help=", ".join(names))
    parser.add_argument("--nodes", nargs="+", type=int, default=[3, 300, 3000], help="with GPUs; at least 3")
    parser.add_argument("--apis", nargs="+", choices=["device-plugin", "dra"], default=["device-plugin", "dra"])
    parser.add_argument("--cpu-nodes", type=int, default=0, help="further nodes without GPUs")
    parser.add_argument("--broken", type=int, default=0, help="nodes with an Unhealthy GPU")
    parser.add_argument("--kubectl", action="store_true", help="through `kubectl proxy`, with its time and memory")
    options = parser.parse_args()
    programs = [os.path.abspath(each) for each in (options.program, options.other) if each]
    kubectl = subprocess.check_output([harness.ROOT / "tools/kubectl.sh"], text=True).strip() if options.kubectl else ""
    missed: list[str] = []
    heading = ["API", "nodes", "command", "rounds", "requests", "processor time (s)", "peak memory (MiB)"]
    heading += ["output"] * (len(programs) - 1)
    print(f"| {' | '.join(heading)} |\n{'|---' * len(heading)}|")
    with tempfile.TemporaryDirectory() as folder:
        server = Server(pathlib.Path(folder), kubectl)
        for api, nodes in ((api, nodes) for api in options.apis for nodes in options.nodes):
            cluster = Cluster(nodes, api == "dra", options.cpu_nodes, options.broken)
            response = functools.cache(cluster.response)
            for target in f"{POD}8:9440/proxy/status.json", f"{POD}9:9440/proxy/status.json":
                response(target)  # starts the simulator, which a program would not wait for
            for name in options.commands:
                arguments, pattern, count = commands(cluster)[name]
                costs = [server.measure(program, arguments, response) for program in programs]
                for program, cost in zip(programs, costs, strict=True):
                    if len(re.findall(pattern, cost.output)) != count:
                        sys.exit(f"{program} has answered {name} wrongly:\n{cost.output[:2000]}")
                print(f"| {api} | {nodes:,} | {name} | {row(costs)} |", flush=True)
                missed += [] if kubectl else [f"{api}, {text}" for text in missed_targets(name, nodes, costs[0])]
    print("".join(f"missed: {text}\n" for text in missed), end="")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
