"""Runs the pods, the systemd service and the commands of ndp, from this release or the last one."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import pathlib
import select
import socket
import subprocess

from support.histories.clock import Clock
from support.histories.kubernetes import Kubernetes
from support.histories.outages import Outages
from support.histories.pods import Pod
from support.sim.last_release import last_release
from support.sim.mps import Mps
from support.sim.node import BIN, Plugin, eventually

REPAIR = "GpuRepair"


@dataclasses.dataclass
class NdpPod:
    folder: pathlib.Path
    agent: subprocess.Popen[bytes]
    plugin: Plugin
    since: float
    release: str
    signalled: bool = False


class Service(Plugin):
    subcommand = "service"


def programs_of(release: str) -> contextlib.AbstractContextManager[None]:
    return last_release() if release == "last" else contextlib.nullcontext()


def may_use_mps(pod: Pod) -> bool:
    is_new = pod.answer is None or (pod.devices[0].shared and pod.given_pipe is None and not pod.forgotten)
    return is_new or bool(pod.pipe or pod.given_pipe)


class Programs:
    def __init__(self, settings: dict[str, str], k8s: Kubernetes, clock: Clock, outages: Outages) -> None:
        self.settings, self.k8s, self.clock, self.outages = settings, k8s, clock, outages
        self.node, self.note, self.env, self.now = k8s.node, k8s.note, clock.env, clock.now
        self.pods: list[NdpPod] = []  # oldest first
        self.service: Service | None = None
        self.started: dict[Plugin, float] = {}  # of each instance, including the service
        self.releases: dict[str, str] = {}  # of the service and the MPS pod
        self.mps = Mps(self.node, "kubelet/.ndp-config")
        self.mps.env |= self.env
        (self.node.root / "run/nvidia").mkdir(exist_ok=True)
        (self.node.root / "run/nvidia/mps").symlink_to("../../mps")

    def serving(self) -> Plugin | None:
        """The newest instance that runs. On a node with the service, the pods only relay its status."""
        started = [self.service] if self.settings["service"] == "yes" else [pod.plugin for pod in self.pods]
        return next((each for each in reversed(started) if each and each.process.poll() is None), None)

    def mixes_sharing(self) -> bool:
        """The last release waits for the old pods after a change between time-slicing and MPS."""
        return "last" not in {*self.releases.values(), *(pod.release for pod in self.pods)}

    def install(self) -> None:
        self.start_rollout()
        plugin = self.pods[0].plugin.process
        eventually(lambda: self.mps.config.exists() or plugin.poll() is not None, "a configuration")
        self.start_mps()
        if plugin.poll() is None:
            self.start_service()

    def start_rollout(self) -> None:
        folder = self.node.dir / f"agent{len(self.node.plugins)}"
        folder.mkdir()
        self.k8s.kubelet.last_admitted = "ndp"
        self.start_pod(folder)

    def finish_rollout(self) -> None:
        """Replaces the old pod when the new one is ready, then the service, and then an MPS pod that no pod uses."""
        def replace_mps() -> None:
            if old_mps and old_mps.poll() is None:
                self.outages.begin("mps", "1", replace_mps)
            else:
                self.start_mps()

        if len(self.pods) == 1 and not self.outages:
            if self.releases.get("service", self.settings["release"]) != self.settings["release"]:
                self.stop_service("2")
            elif self.releases["mps"] != self.settings["release"] and not any(map(may_use_mps, self.k8s.pods)):
                if old_mps := self.mps.process:
                    old_mps.terminate()
                    self.k8s.cordoned = True
                    replace_mps()
        if len(self.pods) < 2 or not self.k8s.takes_pods:
            return
        old, new = self.pods
        with contextlib.suppress(OSError):
            if not old.signalled and self.now() > new.since + 8 and new.plugin.get("/readyz")[0] == 200:
                old.signalled = True
                old.plugin.process.terminate()
                old.agent.terminate()
        if old.plugin.process.poll() == 0 and old.agent.poll() == 0:
            self.pods.remove(old)

    def start_pod(self, folder: pathlib.Path) -> None:
        plugin = self._start_plugin(folder, release := self.settings["release"])
        with folder.with_suffix(".log").open("ab") as log:
            agent = subprocess.Popen(
                [plugin.command[0] + "-kube", "agent", f"--agent-dir={folder}", "--node-name=n1", "--namespace=gpu",
                 f"--kubeconfig={self.k8s.api.kubeconfig}", *["--dra"] * (self.settings["kubelet"] >= "1.34"),
                 f"--repair-condition={REPAIR}", "--node-condition", *["--evict"] * (self.settings["evict"] == "yes")],
                stdout=log, stderr=log, env=os.environ | self.env)
        self.pods.append(NdpPod(folder, agent, plugin, self.now(), release))

    def start_service(self, wait: bool = False) -> None:
        """`wait`: as ndp-wait.service."""
        if self.settings["service"] == "no":
            return
        name, self.releases["service"] = f"service{len(self.node.plugins)}", self.settings["release"]
        (config := self.node.dir / "service.yaml").write_text("version: v1\n")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(path := str(self.node.dir / f"{name}.notify"))
            env = self.env | {"NOTIFY_SOCKET": path, "CONFIG_FILE": str(config)}
            with programs_of(self.settings["release"]):
                self.service = Service(self.node, self.mps.plugin_args[1:], env, name, True, None)
            self.node.plugins.append(self.service)
            self.started[self.service] = self.now()
            end = self.now() + 60 * wait
            while self.now() < end:
                if not select.select([systemd], [], [], 0.05)[0]:
                    self.clock.wait(1)
                    self.outages.end_due()
                elif b"READY=1" in systemd.recv(4096):
                    break

    def start_mps(self) -> None:
        (self.mps.root / "shm").mkdir(parents=True, exist_ok=True)
        self.releases["mps"] = self.settings["release"]
        with programs_of(self.settings["release"]):
            self.mps.start()

    def kill_plugin(self, seconds: str) -> None:
        def restart() -> None:
            pod.plugin, pod.signalled = self._start_plugin(pod.folder, pod.release), False

        pod = self.pods[-1]
        pod.signalled = True
        pod.plugin.kill()
        self.outages.begin("ndp", seconds, restart)

    def stop_service(self, seconds: str) -> None:
        def restart() -> None:
            if old and old.process.poll() is None:
                self.outages.begin("service", "1", restart)
            else:
                self.start_service()

        old, self.service = self.service, None
        if old:
            (old.kill if seconds == "1" else old.process.terminate)()
            self.outages.begin("service", seconds, restart)

    def power_off(self) -> None:
        while self.pods:
            pod = self.pods.pop()
            pod.plugin.kill()
            pod.agent.kill()
            pod.agent.wait()
        for plugin in self.node.plugins:
            plugin.kill()
        self.service = None
        self.mps.close()

    def command(self, *args: str, wait: bool = True) -> bool:
        """Returns whether it has succeeded. Without `wait`, it is interrupted after its first line."""
        command = [str(BIN / "ndp"), *args, f"--kubelet-socket={self.node.kubelet_dir / 'kubelet.sock'}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as run:
            assert run.stdout
            while not select.select([run.stdout], [], [], 0.2)[0]:
                self.clock.wait(1)
            self.note(f"  ndp {args[0]}: {(run.stdout.read() if wait else run.stdout.readline()).strip()}")
            if not wait:
                run.terminate()
        assert run.returncode != 2, f"wrong usage: {args}"
        return run.returncode == 0 or (run.returncode < 0 and not wait)

    def _start_plugin(self, folder: pathlib.Path, release: str) -> Plugin:
        with programs_of(release):
            plugin = self.node.start_plugin(f"--agent-dir={folder}", f"--config-file={self.node.dir / 'config.yaml'}",
                                            "--device-list-strategy=auto", "--wait-for-driver", *self.mps.plugin_args,
                                            env=self.env)
        self.started[plugin] = self.now()
        return plugin
