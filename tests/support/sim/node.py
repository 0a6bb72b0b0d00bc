"""A simulated node for tests: the driver, the kubelet stand-in and the plugin, each a real process.

    def test_offers_every_gpu(node):
        node.up("dgx-h100")
        node.start_kubelet()
        node.start_plugin()
        node.wait_for("nvidia.com/gpu", capacity=8, allocatable=8)

Programs come from NDP_BIN_DIR. Every wait is for a state, with a generous limit. What a plugin says of
itself is read from its status document:

    plugin.until_unhealthy(node.uuid(3), "Xid79")
    assert plugin.conditions(reason="RowRemapPending", gpu=node.uuid(4), blocks=False)

The port identifies pods and claims by UID. `plugin.named_status()` and `node.ndp("status")` have their names.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import yaml

from support import ROOT, endings, privileges

BIN = pathlib.Path(os.environ.get("NDP_BIN_DIR", ROOT / "build/dev/bin"))
GPU = "nvidia.com/gpu"
# Names replace only UIDs of a realistic length in messages.
UIDS = [f"{number:08}-aaaa-bbbb-cccc-dddddddddddd" for number in range(1, 10)]
# Sanitized builds on a busy machine are slow; only a failing test waits this long.
LIMIT_S = 60.0
# Multiplies the limits of waits, for an emulated machine.
SLOWDOWN = float(os.environ.get("NDP_TEST_SLOWDOWN", "1"))
# Halves the cost of the many short commands of ndp-sim. The tests of the simulator itself run without it.
QUICK_ASAN = "malloc_context_size=0:detect_stack_use_after_return=0:"

# For tests in which ndp makes device nodes, or a program runs as another user.
needs_real_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def eventually(condition: Callable[[], Any], what: str, limit_s: float = LIMIT_S, pause: float = 0.01) -> Any:
    """The first true result of `condition`; fails the test after `limit_s` seconds.

    `pause`: for a condition that starts a process, 0.1 saves processor time.
    """
    limit_s *= SLOWDOWN
    end = time.monotonic() + limit_s
    while True:
        try:
            result = condition()
        except (OSError, http.client.HTTPException, json.JSONDecodeError, LookupError) as error:
            result = None
            last = error
        else:
            last = result
        if result:
            return result
        if time.monotonic() > end:
            pytest.fail(f"did not happen within {limit_s} s: {what} (last: {last!r})")
        time.sleep(pause)
        pause = min(pause * 1.4, 0.1 * SLOWDOWN)  # other tests wait for the processor


def has_words(condition: dict[str, Any], words: tuple[str, ...]) -> bool:
    return all(word in f"{condition['reason']}: {condition['message']}" for word in words)


def logged(log: str, **fields: Any) -> list[str]:
    """The lines of a log that have these fields. Each value may be a part of the field."""

    def matches(line: str) -> bool:
        found = dict(re.findall(r'(\w+)=("(?:\\.|[^"\\])*"|\S+)', line))
        return all(key in found and str(part) in found[key] for key, part in fields.items())

    return list(filter(matches, log.splitlines()))


class UnixHttp(http.client.HTTPConnection):
    def __init__(self, path: pathlib.Path) -> None:
        super().__init__("ndp", timeout=LIMIT_S * SLOWDOWN)
        self.path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self.path))


class Plugin:
    """One running `ndp device-plugin`."""

    subcommand = "device-plugin"

    def __init__(self, node: "Node", args: list[str], env: dict[str, str], name: str, listen: bool,
                 driver_root: str | None) -> None:
        self.web = node.dir / f"{name}.web"
        self.kubelet_socket = node.kubelet_dir / "kubelet.sock"
        self.log_path = node.dir / f"{name}.log"
        command = [
            str(BIN / "ndp"), self.subcommand,
            *([] if driver_root is None else [f"--driver-root-ctr-path={node.root / driver_root}"]),
            f"--host-root={node.root}",
            f"--kubelet-socket={self.kubelet_socket}",
            *([f"--listen-address={self.web}"] if listen else []), f"--cdi-spec-dir={node.dir / 'cdi'}", *args,
        ]  # fmt: skip
        self.command = command
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=dict(os.environ) | env
            )

    def get(self, path: str) -> tuple[int, str]:
        connection = UnixHttp(self.web)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def status(self) -> dict[str, Any]:
        code, text = self.get("/status.json")
        assert code == 200, text
        return json.loads(text)

    def named_status(self) -> dict[str, Any]:
        """The document of `ndp status`, which has the names of pods and claims. The serving instance answers."""
        done = subprocess.run([BIN / "ndp", "status", "-o", "json", f"--kubelet-socket={self.kubelet_socket}"],
                              capture_output=True, text=True, timeout=LIMIT_S * SLOWDOWN, check=False)
        return json.loads(done.stdout)

    def conditions(self, *words: str, **fields: Any) -> list[dict[str, Any]]:
        """The current conditions that have these words and fields, most important first."""
        return [found for found in self.status()["conditions"]
                if all(found.get(key) == value for key, value in fields.items()) and has_words(found, words)]

    def reasons(self, device: str) -> list[dict[str, Any]]:
        """The conditions that make a GPU, a MIG device or a replica Unhealthy, most important first."""
        status = self.status()
        gpus = {gpu["uuid"]: gpu for gpu in status["gpus"]}
        listed = {entry["id"]: entry for resource in status["resources"] for entry in resource["devices"]}
        now = listed.get(device) or gpus[device]
        if now["health"] == "Healthy":
            return []
        gpu = device.split("::")[0]
        # The document does not say to which GPU a MIG device belongs.
        found = [each for each in status["conditions"] if each["blocks"] and
                 (each.get("gpu") in (None, gpu) if gpu in gpus else each["reason"] == now["reason"])]
        return found or [{"reason": now["reason"], "message": ""}]

    def until_healthy(self, device: str) -> None:
        eventually(lambda: not self.reasons(device), f"{device} is Healthy")

    def until_unhealthy(self, device: str, *words: str) -> dict[str, Any]:
        """Waits until it is Unhealthy because of a condition with these words; returns the condition."""
        return eventually(lambda: next((each for each in self.reasons(device) if has_words(each, words)), None),
                          f"{device} is Unhealthy: {words}")

    def metric(self, name: str, **labels: str) -> float:
        """The sum of the samples of that name with those labels."""
        total, found = 0.0, False
        for line in self.get("/metrics")[1].splitlines():
            matched = re.fullmatch(r"(\w+)(?:\{(.*)\})? (\S+)", line)
            if not matched or matched[1] != name:
                continue
            given = dict(re.findall(r'(\w+)="([^"]*)"', matched[2] or ""))
            if all(given.get(key) == value for key, value in labels.items()):
                total, found = total + float(matched[3]), True
        if not found:
            raise LookupError(f"no sample {name} {labels}")
        return total

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")

    def device(self, id_part: str, resource: str = GPU) -> dict[str, Any]:
        """The listed device whose id contains `id_part`, as /status.json has it."""
        for entry in self.status()["resources"]:
            if entry["name"] == resource:
                for device in entry["devices"]:
                    if id_part in device["id"]:
                        return device
        raise AssertionError(f"{resource} has no device {id_part}")

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def stop(self, limit_s: float = LIMIT_S) -> int:
        """SIGTERM; returns the exit status."""
        if self.process.poll() is None:
            self.process.terminate()
        return self.process.wait(limit_s)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def open_files(plugin: Plugin) -> list[str]:
    """The targets of its file descriptors. Skips any that are closed meanwhile."""
    found = []
    for fd in os.listdir(f"/proc/{plugin.process.pid}/fd"):
        with contextlib.suppress(OSError):
            found.append(os.readlink(f"/proc/{plugin.process.pid}/fd/{fd}"))
    return found


class Node:
    def __init__(self, folder: pathlib.Path, root: pathlib.Path | None = None) -> None:
        """`root`: another node's machine, to run one more kubelet and plugin on it."""
        self.dir = folder
        self.root = root or folder / "root"
        self.kubelet_dir = folder / "kubelet"
        self.kubelet: subprocess.Popen | None = None
        self.plugins: list[Plugin] = []
        self.uuids: list[str] = []

    # -- the machine ------------------------------------------------------------------------------
    def sim(self, command: str, *args: str, ok: bool = True) -> str:
        done = subprocess.run(
            [str(BIN / "ndp-sim"), *command.split(), "--dir", str(self.dir), *args],
            capture_output=True, text=True, timeout=60, check=False,
            env=os.environ | {"ASAN_OPTIONS": QUICK_ASAN + os.environ.get("ASAN_OPTIONS", "")},
        )  # fmt: skip
        if ok:
            assert done.returncode == 0, f"ndp-sim {command} {args}: {done.stderr}{done.stdout}"
        return done.stdout + done.stderr

    def up(self, profile: str = "dgx-h100", *args: str) -> None:
        self.sim("up", "--profile", profile, *args)
        self.uuids = []

    def gpus(self) -> list[dict[str, Any]]:
        """The machine's GPUs by their number at the start, each with its MIG devices."""
        return json.loads(self.sim("status", "--json"))["gpus"]

    def partition(self, gpu: int, profiles: str) -> None:
        """MIG mode and a layout, before any client has the GPU open."""
        self.sim("mig", "--gpu", str(gpu), "--mode", "on", "--profiles", profiles)

    def add_device(self, path: str, major: int, minor: int) -> None:
        """One more device node. If nodes cannot be made here, it is only in dev.list."""
        with (self.dir / "root/dev.list").open("a") as devices:
            devices.write(f"{path} c {major} {minor} 0666 0\n")
        node = self.dir / f"root{path}"
        node.parent.mkdir(parents=True, exist_ok=True)
        privileges.make_device_if_permitted(node, major, minor)

    def remove_device(self, path: str) -> None:
        privileges.note_branch()  # only root's simulator has made the node
        listed = self.dir / "root/dev.list"
        listed.write_text("".join(
            line for line in listed.read_text().splitlines(True) if line.split()[0] != path))
        (self.dir / f"root{path}").unlink(missing_ok=True)

    def cdi(self, device_class: str = "gpu") -> dict[str, Any] | None:
        """A CDI file that the plugin has written, if it has."""
        file = self.cdi_file(device_class)
        return json.loads(file.read_text()) if file.exists() else None

    def cdi_file(self, device_class: str = "gpu") -> pathlib.Path:
        return self.dir / "cdi" / f"k8s.device-plugin.nvidia.com-{device_class}.json"

    def calls(self) -> dict[str, int]:
        """How often each NVML function was called, by all clients."""
        return json.loads(self.sim("calls", "--json"))["calls"]

    def uuid(self, gpu: int) -> str:
        """The UUID of the GPU that had this index at the start."""
        if gpu >= len(self.uuids):
            self.uuids = [entry["uuid"] for entry in self.gpus()]
        return self.uuids[gpu]

    def xid(self, gpu: int | str, xid: int, *args: str) -> None:
        """Several GPUs, "0,1", have it at the same moment."""
        self.sim("fault", "--gpu", str(gpu), "--xid", str(xid), *args)

    def ndp(self, *args: str, ok: bool = True) -> str:
        """Sends a command to the running instances, checks its exit status and returns its output."""
        done = subprocess.run(
            [str(BIN / "ndp"), *args, f"--kubelet-socket={self.kubelet_dir / 'kubelet.sock'}"],
            capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip
        assert (done.returncode == 0) == ok, f"ndp {args}: {done.stderr}{done.stdout}"
        return done.stdout + done.stderr

    # -- the kubelet ------------------------------------------------------------------------------
    def start_kubelet(self, like: str = "1.37", *args: str) -> None:
        log = (self.dir / "kubelet.log").open("ab")
        self.kubelet = subprocess.Popen(
            [str(BIN / "ndp-sim"), "kubelet", "--dir", str(self.dir), "--like", like, *args],
            stdin=subprocess.PIPE, stdout=log, stderr=log,
        )  # fmt: skip
        eventually(lambda: self.ask("status"), "the kubelet stand-in answers")

    def ask(self, command: str, **fields: Any) -> dict[str, Any]:
        """One command to the stand-in; its answer, whether ok or not."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(LIMIT_S + 30)
            connection.connect(str(self.kubelet_dir / "control.sock"))
            connection.sendall((json.dumps({"command": command, **fields}) + "\n").encode())
            text = connection.makefile("r").readline()
        return json.loads(text)

    def do(self, command: str, **fields: Any) -> dict[str, Any]:
        answer = self.ask(command, **fields)
        assert answer["ok"], answer
        return answer

    def resources(self) -> dict[str, Any]:
        return self.do("status")["resources"]

    def events(self, event: str, **wanted: Any) -> list[dict[str, Any]]:
        """The stand-in's events of this kind, oldest first."""
        found = []
        for line in (self.dir / "kubelet.log").read_text().split("\n")[:-1]:  # the last is being written
            entry = json.loads(line) if line.startswith("{") else {}
            if entry.get("event") == event and all(entry.get(k) == v for k, v in wanted.items()):
                found.append(entry)
        return found

    def unhealthy(self, resource: str = GPU) -> set[str]:
        """The ids that the kubelet has as Unhealthy."""
        return {d["id"] for d in self.resources()[resource]["devices"] if d["health"] == "Unhealthy"}

    def lists(self, resource: str = GPU) -> list[dict[str, Any]]:
        """Every list that the kubelet has got."""
        return self.events("list", resource=resource)

    @staticmethod
    def seconds(event: dict[str, Any]) -> float:
        """When the kubelet had it, by the clock of time.monotonic()."""
        return event["us"] / 1e6

    def wait_for(self, resource: str = GPU, **wanted: int) -> dict[str, Any]:
        """Waits until the kubelet has these counts: capacity=, allocatable=, endpoints=."""
        return self.do("wait", resource=resource, timeout_ms=int(LIMIT_S * 1000), **wanted)

    def allocate(self, count: int, resource: str = GPU, **fields: Any) -> dict[str, Any]:
        return self.do("allocate", resource=resource, count=count, **fields)

    # -- the plugin -------------------------------------------------------------------------------
    def start_plugin(self, *args: str, config: dict[str, Any] | None = None, env: dict[str, str] | None = None,
                     name: str = "", listen: bool = True, driver_root: str = "") -> Plugin:
        extra = list(args)
        if config is not None:
            extra.append(f"--config-file={self.write_config(config)}")
        plugin = Plugin(self, extra, env or {}, name or f"plugin{len(self.plugins)}", listen, driver_root)
        self.plugins.append(plugin)
        return plugin

    def write_config(self, config: dict[str, Any] | str) -> pathlib.Path:
        """Replaces the file by rename, as editors and kubelets do."""
        path = self.dir / "config.yaml"
        text = config if isinstance(config, str) else yaml.safe_dump({"version": "v1"} | config)
        (self.dir / "config.new").write_text(text)
        (self.dir / "config.new").rename(path)
        return path

    def serve(self, profile: str = "dgx-h100", capacity: int = 8, **plugin: Any) -> Plugin:
        """The whole node, with the plugin registered."""
        self.up(profile)
        self.start_kubelet()
        started = self.start_plugin(**plugin)
        self.wait_for(capacity=capacity, allocatable=capacity)
        return started

    def until_called(self, function: str, times: int = 1) -> None:
        """Waits until clients have made this many more calls of the NVML function."""
        wanted = self.calls().get(function, 0) + times
        eventually(lambda: self.calls().get(function, 0) >= wanted, f"{function} is called", pause=0.1)

    def await_events(self) -> None:
        """Waits until the plugin listens for driver events. Earlier events are lost, as on real nodes."""
        eventually(lambda: self.calls().get("nvmlEventSetWait_v2"), "events are waited for", pause=0.05)

    def until_heard(self, gpu: int) -> None:
        """Sends an XID until the plugin notices it. Events are lost while a new session is opened."""

        def heard() -> bool:
            self.xid(gpu, 79)
            return self.uuid(gpu) in self.unhealthy()

        eventually(heard, f"an XID of GPU {gpu} is heard", pause=0.1)

    def close(self) -> None:
        for plugin in self.plugins:
            if plugin.process.poll() is None:
                plugin.kill()
        if self.kubelet is not None and self.kubelet.poll() is None:
            self.kubelet.kill()
            self.kubelet.wait()


def quick(**health: Any) -> dict[str, Any]:
    """A configuration with short times; users can set all of this too.

    The watchdog is not short, because on a busy machine a call can take a second.
    """
    settings = {
        "grace": "300ms",
        "polling": {"interval": "100ms"},
        "recovery": {"holdOff": "200ms", "probeInterval": "50ms"},
    }
    for key, value in health.items():
        settings[key] = settings[key] | value if isinstance(value, dict) and key in settings else value
    return {"rescanInterval": "500ms", "health": settings}


QUICK_RECOVERY = {"health": {"recovery": {"holdOff": "200ms", "probeInterval": "50ms"}}}
# Alone, --wait-for-driver would also change the strategy to auto.
WAIT_WITH_ENVVAR = ("--wait-for-driver", "--device-list-strategy=envvar")
# A fault lasts longer than a test.
LASTING = quick(recovery={"holdOff": "1h"})


@pytest.fixture
def node(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Node]:
    # pytest's directories are too long for the path of a Unix socket.
    import tempfile

    folder = pathlib.Path(tempfile.mkdtemp(prefix="ndp-"))
    made = Node(folder)
    yield made
    made.close()
    failed = getattr(request.node, "failed", False)
    if failed:
        for log in sorted(folder.glob("*.log")):
            print(f"---- {log.name}\n{log.read_text(errors='replace')[-6000:]}")
    for log in filter(pathlib.Path.is_file, folder.glob("*.log")):
        endings.assert_no_report(log.read_text(errors="replace"))
    subprocess.run(["rm", "-rf", str(folder)], check=False)


__all__ = ["BIN", "GPU", "LASTING", "LIMIT_S", "QUICK_RECOVERY", "WAIT_WITH_ENVVAR", "Node", "Plugin", "eventually",
           "open_files", "quick", "signal"]
