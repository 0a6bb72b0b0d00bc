"""Measures ndp as a DRA driver, and with OTHER=<program> NVIDIA's gpu-kubelet-plugin beside it. Run it by hand:

  tests/e2e/run.sh tests/cluster/measure_dra.py -s

It fails if a driver does not do its work, never on a number. docs/dev/performance.md explains the lines.
"""

import json
import os
import pathlib
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from support.cluster.api_server import ApiServer, server
from support.cluster.cluster import API_SERVICE, PODS
from support.containers.node import PROGRAMS
from support.sim.dra import DRA, REGISTRATION, Call, field, fields, text
from support.sim.node import BIN, Node, eventually

__all__ = ["server"]

OTHER = os.environ.get("OTHER", "")
ROUNDS = int(os.environ.get("ROUNDS", "100"))
# Longer than the agent keeps an unused connection.
IDLE_SECONDS = int(os.environ.get("IDLE_SECONDS", "40"))
# Before each Prepare. NVIDIA's driver limits itself to 5 requests a second, and ndp syncs its file 100 ms after a call.
# Neither must count as NVIDIA's time.
PAUSE_SECONDS = 0.2
FAULT_SECONDS = 5
SLICES = "/apis/resource.k8s.io/v1/resourceslices"
CLAIMS = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims"
PREPARE = "Prepare, median, ms"
WANTED = {PREPARE: "<= 20", "peak memory, MiB": "ratio <= 0.5", "writes of slices at rest": "0",
          "writes of slices for one fault": "1"}  # fmt: skip


class Driver:
    """A DRA driver on a simulated node of its own."""

    name: str

    def __init__(self, server: ApiServer, disk: pathlib.Path) -> None:
        self.server = server
        # As on a real node, stored files are on a disk and CDI files are in memory.
        self.node = Node(disk / self.name)
        self.registry = self.node.dir / "plugins_registry"
        self.cdi = server.dir / f"cdi-{self.name}"
        for folder in self.registry, self.node.kubelet_dir, self.cdi:
            folder.mkdir(parents=True)
        self.node.up("dgx-h100")
        self.processes: list[subprocess.Popen] = []
        self.results: dict[str, float] = {}
        info = {"kubeletVersion": "v1.37.2", "containerRuntimeVersion": "containerd://2.2.0"}
        server.api("POST", "/api/v1/nodes", {"metadata": {"name": self.name}, "status": {"nodeInfo": info}})

    def start(self, kubeconfig: pathlib.Path) -> None:
        raise NotImplementedError

    def spawn(self, *command: Any, **env: Any) -> None:
        with (self.server.dir / f"{self.name}-{len(self.processes)}.log").open("w") as log:
            self.processes.append(subprocess.Popen(command, env=env, stdout=log, stderr=log))

    def devices(self) -> list[dict[str, Any]]:
        assert all(process.poll() is None for process in self.processes), f"{self.name}: see {self.server.logs}"
        return [device for each in self.server.list(f"{SLICES}?fieldSelector=spec.nodeName%3D{self.name}")
                for device in each["spec"].get("devices", [])]

    def register(self) -> None:
        (socket,) = eventually(lambda: [*self.registry.glob("*.sock")], f"{self.name} listens")
        self.socket = pathlib.Path(text(next(Call(socket, REGISTRATION + "GetInfo").messages), 3) or socket)
        list(Call(socket, REGISTRATION + "NotifyRegistrationStatus", bytes([1 << 3, 1])).messages)
        eventually(lambda: len(self.devices()) == 8, f"{self.name} has published its GPUs", pause=0.1)

    def allocate(self, number: int) -> dict[str, Any]:
        """A new claim for one GPU and its pod, as the scheduler leaves them."""
        name = f"{self.name}-{number}"
        pod = self.server.api("POST", PODS, {"metadata": {"name": name}, "spec": {
            "nodeName": self.name, "containers": [{"name": "c", "image": "i"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": name}]}})  # fmt: skip
        requests = [{"name": "gpu", "exactly": {"deviceClassName": "gpu.nvidia.com"}}]
        self.server.api("POST", CLAIMS, {"metadata": {"name": name}, "spec": {"devices": {"requests": requests}}})
        result = {"request": "gpu", "driver": "gpu.nvidia.com", "pool": self.name, "device": f"gpu-{number % 8}"}
        return self.server.api("PATCH", f"{CLAIMS}/{name}/status", {"status": {
            "allocation": {"devices": {"results": [result]}},
            "reservedFor": [{"resource": "pods", "name": name, "uid": pod["metadata"]["uid"]}]}})  # fmt: skip

    def call(self, method: str, request: bytes) -> tuple[float, bytes]:
        """Milliseconds from the connection to the answer, and the answer."""
        began = time.perf_counter()
        answer = next(Call(self.socket, f"{DRA}Node{method}Resources", request).messages)
        return (time.perf_counter() - began) * 1000, answer

    def prepare(self, number: int) -> dict[str, float]:
        """Prepares a new claim, checks what its containers would get, and unprepares it. Returns the times."""
        claim = self.allocate(number)
        uid, gpu = claim["metadata"]["uid"], number % 8
        request = field(1, field(1, "default") + field(2, uid) + field(3, claim["metadata"]["name"]))
        time.sleep(PAUSE_SECONDS)
        empty, _ = self.call("Unprepare", b"")
        prepared, answer = self.call("Prepare", request)

        (result,) = fields(fields(answer, 1)[0], 2)
        names = [text(device, 4) for device in fields(result, 1)]
        assert names == [f"k8s.gpu.nvidia.com/claim={uid}-gpu-{gpu}"], f"{self.name}: {text(result, 2)}"
        file = self.cdi / f"k8s.gpu.nvidia.com-claim_{uid}.yaml"
        spec = yaml.load(file.read_text(), yaml.CSafeLoader)
        (device,) = spec["devices"]
        assert f"/dev/nvidia{gpu}" in [node["path"] for node in device["containerEdits"]["deviceNodes"]]
        assert any("libcuda.so" in mount["containerPath"] for mount in spec["containerEdits"]["mounts"])

        self.call("Unprepare", request)
        assert not file.exists()
        return {PREPARE: prepared, "a call without claims, median, ms": empty}

    def memory(self, key: str) -> float:
        """MiB of all its processes."""
        return sum(int(re.search(rf"{key}:\s+(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1])
                   for process in self.processes) / 1024

    def fail_a_gpu(self) -> None:
        self.node.xid(3, 79)
        eventually(lambda: any(each.get("taints") for each in self.devices()), f"{self.name} taints a GPU", pause=0.1)


class Ndp(Driver):
    name = "ndp"

    def start(self, kubeconfig: pathlib.Path) -> None:
        shared = self.node.dir / "agent"
        shared.mkdir()
        self.spawn(BIN / "ndp-kube", "agent", "--dra", f"--agent-dir={shared}", f"--node-name={self.name}",
                   "--namespace=default", f"--kubeconfig={kubeconfig}")
        self.spawn(BIN / "ndp", "device-plugin", "--api=dra", f"--agent-dir={shared}", f"--cdi-spec-dir={self.cdi}",
                   f"--driver-root={self.node.root}", f"--driver-root-ctr-path={self.node.root}",
                   f"--host-root={self.node.root}", f"--kubelet-socket={self.node.kubelet_dir / 'kubelet.sock'}",
                   f"--nvidia-cdi-hook-path={PROGRAMS / 'nvidia-cdi-hook'}")


class Other(Driver):
    name = "other"

    def start(self, kubeconfig: pathlib.Path) -> None:
        self.spawn(OTHER, NODE_NAME=self.name, KUBECONFIG=kubeconfig, IMAGE_NAME="unused", CDI_ROOT=self.cdi,
                   NVIDIA_DRIVER_ROOT=self.node.root, DRIVER_ROOT_CTR_PATH=self.node.root, HOST_ROOT=self.node.root,
                   KUBELET_REGISTRAR_DIRECTORY_PATH=self.registry, KUBELET_PLUGINS_DIRECTORY_PATH=self.node.kubelet_dir,
                   NVIDIA_CDI_HOOK_PATH=PROGRAMS / "nvidia-cdi-hook", FEATURE_GATES="NVMLDeviceHealthCheck=true")


def write_kubeconfig(server: ApiServer) -> pathlib.Path:
    """With the server's certificate, because to check it is part of the work."""
    config = json.loads(server.kubeconfig.read_text())
    config["clusters"][0]["cluster"] = {"server": f"https://{API_SERVICE}",
                                        "certificate-authority": str(server.dir / "certificates/apiserver.crt")}
    path = server.dir / "drivers.kubeconfig"
    path.write_text(json.dumps(config))
    return path


def slice_writes(server: ApiServer) -> float:
    """Of all nodes, also those that change nothing or fail."""
    return sum(count for name, count in server.requests({"resourceslices"}).items()
               if name.split()[0] not in ("GET", "LIST", "WATCH"))


def show(drivers: list[Driver]) -> None:
    print(f"\n{'measure':40}{'want':14}" + "".join(f"{each.name:>9}" for each in drivers) + f"{'ratio':>9}")
    for what in drivers[0].results:
        values = [each.results[what] for each in drivers if what in each.results]
        if len(values) == 2 and values[1]:
            values.append(values[0] / values[1])
        print(f"{what:40}{WANTED.get(what, '-'):14}" + "".join(f"{value:9.2f}" for value in values))


@pytest.fixture
def drivers(server: ApiServer) -> Iterator[list[Driver]]:
    # pytest's directories are too long for the path of a Unix socket.
    disk = pathlib.Path(tempfile.mkdtemp(prefix="ndp-", dir="/var/tmp"))
    made = [kind(server, disk) for kind in ([Ndp, Other] if OTHER else [Ndp])]
    yield made
    for driver in made:
        for process in driver.processes:
            process.kill()
            process.wait()
    shutil.rmtree(disk)


def test_measure(server, drivers):
    kubeconfig = write_kubeconfig(server)
    for driver in drivers:
        driver.start(kubeconfig)
        driver.register()

    before = slice_writes(server)
    assert before >= len(drivers), "the first writes were not counted"
    time.sleep(IDLE_SECONDS)
    # The server does not count by client. If this is 0, it is 0 for both.
    drivers[0].results["writes of slices at rest"] = slice_writes(server) - before

    for driver in drivers:
        driver.results["the first Prepare, after the rest, ms"] = driver.prepare(0)[PREPARE]
    rounds = [[driver.prepare(number + 1) for driver in drivers] for number in range(ROUNDS)]
    for driver, times in zip(drivers, zip(*rounds, strict=True), strict=True):
        driver.results |= {what: statistics.median(each[what] for each in times) for what in times[0]}
        driver.results |= {"peak memory, MiB": driver.memory("VmHWM"),
                           "  anonymous memory then, MiB": driver.memory("RssAnon")}

    for driver in drivers:
        before = slice_writes(server)
        driver.fail_a_gpu()
        time.sleep(FAULT_SECONDS)
        driver.results["writes of slices for one fault"] = slice_writes(server) - before
    show(drivers)
