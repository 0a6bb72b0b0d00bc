"""Pods keep arriving while the runtime, the toolkit, the driver, its daemons, the file and ndp's pods change.

The order is seeded. NDP_SOAK_CHANGES=20 runs so many seeds for each API. A failure prints its steps.
"""

import dataclasses
import os
import pathlib
import random

import pytest

from support.sim.node import GPU, eventually, node, signal
from support.sim.node_kinds import HOOKS, KINDS, NEW, TOOLKIT, put
from support.sim.pods import APIS, Instance, can_start, edits_of, has_limit, missing_sources
from support.sim.runtime import stop_runtimes

__all__ = ["node"]

DEVICES = 16
FILES = TOOLKIT | {"usr/bin/nvidia-ctk": HOOKS + " apply-cuda-memory-limits"}
GOOD = {"rescanInterval": "200ms", "health": {"grace": "300ms"}, "flags": {"plugin": {"deviceListStrategy": "auto"}},
        "sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4, "memoryLimit": "3Gi"}]}}}
SOCKETS = ["run/nvidia-persistenced/socket", "run/nvidia-fabricmanager/socket"]
BAD = [GOOD | {"flags": GOOD["flags"] | {key: "/wrong"}}
       for key in ["nvidiaDevRoot", "nvidiaDriverRoot", "migStrategy"]]


def children_of(pid):
    """Also those that have ended and are not reaped."""
    return [each for file in pathlib.Path(f"/proc/{pid}/task").glob("*/children") for each in file.read_text().split()]


class Soak:
    def __init__(self, node, api, seed):
        self.node, self.api, self.random = node, api, random.Random(seed)
        self.pods = {}  # the device and the answer of each
        self.made = 0
        dataclasses.replace(KINDS["k3s with the toolkit"], files=NEW | FILES).up(node)
        node.sim("driver upgrade", "--version", "615.20.01")
        self.file = node.write_config(GOOD)
        self.ndp = self.start().serve(DEVICES)
        self.checked_lists = 0

    def start(self, *args):
        return Instance(self.node, self.api, f"--config-file={self.file}", "--wait-for-driver", *args)

    def arrive(self):
        """A pod comes and an old one goes. Then all that must hold is checked."""
        if len(self.pods) == 6:
            name = self.random.choice(sorted(self.pods))
            self.ndp.end(name)
            del self.pods[name]
        used = {device for device, _ in self.pods.values()}
        device = self.random.choice(sorted(self.ndp.dra.devices().keys() - used)) if self.ndp.dra else ""
        self.made += 1
        self.pods[f"pod{self.made:03}"] = device, self.ndp.admit(f"pod{self.made:03}", device)
        assert self.ndp.offered() == DEVICES
        assert {each["healthy"] for each in self.node.lists()[self.checked_lists:]} <= {DEVICES}
        for name, (_, answer) in self.pods.items():
            assert any("libcuda" in each["containerPath"] for each in edits_of(self.node, answer)["mounts"])
            eventually(lambda answer=answer: self.is_right(answer), f"{name} works, or ndp says why")
            eventually(lambda answer=answer: not missing_sources(self.node, edits_of(self.node, answer)),
                       f"each mount of {name} has its source")
        eventually(lambda: not children_of(self.ndp.plugin.process.pid), "ndp has left no process")

    def is_right(self, answer):
        edits = edits_of(self.node, answer)
        return has_limit(edits) and (can_start(self.node, edits) or self.ndp.plugin.conditions("cannot restart"))

    def restart_runtime(self):
        before = self.ndp.way()
        stop_runtimes(self.node.root)
        self.node.until_called("nvmlDeviceGetCount_v2", 2)
        self.arrive()
        assert self.ndp.way() == before
        put(self.node.root, NEW)

    def change_toolkit(self):
        """Without the toolkit, a new pod would get no limit."""
        for name in FILES:
            (self.node.root / name).unlink()
        eventually(lambda: self.ndp.plugin.conditions("get no memory limit") and self.ndp.offered() == 0,
                   "the shares are withheld")
        put(self.node.root, FILES)
        eventually(lambda: self.ndp.offered() == DEVICES and not self.ndp.way().get("onlyMounts"), "they return")
        self.checked_lists = len(self.node.lists())

    def stop_or_start_daemon(self):
        """It removes its socket when it ends."""
        name = self.random.choice(SOCKETS)
        stops = (self.node.root / name).exists()
        if stops:
            (self.node.root / name).unlink()
        else:
            put(self.node.root, {name: ""})
        self.arrive()

        def is_followed():
            mounts = [edits_of(self.node, answer)["mounts"] for _, answer in self.pods.values()]
            return all(any(each["hostPath"] == f"/{name}" for each in of_pod) != stops for of_pod in mounts)
        eventually(is_followed, f"the pods follow {name}")

    def bad_file(self):
        self.node.write_config(self.random.choice(BAD))
        eventually(lambda: self.ndp.plugin.conditions(reason="ConfigInvalid"), "the file is refused")

    def good_file(self):
        self.node.write_config(GOOD)
        eventually(lambda: not self.ndp.plugin.conditions(reason="ConfigInvalid"), "the file is accepted")

    def bad_rollout(self):
        new = self.start(self.random.choice(["--dev-root=/wrong", "--driver-root-ctr-path=/wrong"]))
        eventually(lambda: new.way()["standby"], "the new instance stands by")
        self.arrive()
        new.plugin.stop()

    def outage(self):
        """The driver goes under a refused file and an instance that stands by."""
        self.good_file()  # so that the refusal below is that of the latest file
        self.bad_file()
        saved = (self.node.kubelet_dir / ".ndp-config").read_text()
        new = self.start(self.random.choice(["--dev-root=/wrong", "--driver-root-ctr-path=/wrong"]))
        eventually(lambda: new.way()["standby"], "the new instance stands by")

        def check():
            assert self.ndp.plugin.conditions(reason="ConfigInvalid")
            assert (self.node.kubelet_dir / ".ndp-config").read_text() == saved
            assert "standby" in new.way() and new.plugin.get("/readyz")[0] == 503

        def until(is_missed):
            check()
            return bool(self.ndp.plugin.conditions(reason="DriverUnavailable")) == is_missed

        self.node.sim("driver gone", *self.random.choice([[], ["--files"]]))
        eventually(lambda: until(True), "the driver is missed")
        for each in self.ndp, new:
            each.plugin.signal(signal.SIGHUP)
        eventually(lambda: until(True) and self.ndp.offered() == 0, "the GPUs are Unhealthy")
        self.node.sim("driver back")
        eventually(lambda: until(False) and self.ndp.offered() == DEVICES, "all GPUs return")
        self.checked_lists = len(self.node.lists())
        self.arrive()
        check()
        new.plugin.stop()

    def late_driver(self):
        self.ndp.plugin.stop()
        self.node.sim("driver gone --files")
        for file in self.node.root.glob("run/cdi/*"):
            file.unlink()
        self.ndp = self.start()
        eventually(lambda: self.ndp.plugin.conditions(reason="DriverUnavailable"), "it waits for the driver")
        assert self.ndp.plugin.get("/readyz")[0] == 503
        self.node.sim("driver back")
        self.ndp.serve(DEVICES)
        self.checked_lists = len(self.node.lists())


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("seed", range(int(os.environ.get("NDP_SOAK_CHANGES", "2"))))
def test_pods_keep_arriving(node, api, seed):
    soak = Soak(node, api, seed)
    steps = 3 * [soak.restart_runtime, soak.change_toolkit, soak.bad_file, soak.good_file, soak.bad_rollout,
                 soak.late_driver] + 2 * [soak.outage] + 5 * [soak.stop_or_start_daemon]
    soak.random.shuffle(steps)
    for done, step in enumerate(steps):
        try:
            step()
            soak.arrive()
        except BaseException:
            print("steps:", *(each.__name__ for each in steps[:done + 1]))
            raise
