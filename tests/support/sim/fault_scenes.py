"""Runs the plugin and both evictions through one fault, and records what pods would notice.

The fault hits the last GPU, except that a slow driver concerns all of them. A pod holds every device.
"""

import dataclasses
import json
import time

from support.api.server import Refused
from support.sim.dra import Dra
from support.sim.node import GPU, eventually

HEALTH = {"grace": "3s", "watchdog": "8s", "polling": {"interval": "1s"},
          "recovery": {"holdOff": "1s", "probeInterval": "300ms"}}
POLLED = "nvmlDeviceGetTemperature"
LIMIT_S = 90
# Longer than the agent waits before an eviction (15 s), and than ndp waits for its first scan (10 s).
OBSERVE_S = 22
LONG_AGO = "2020-01-01T00:00:00Z"
WORKING_POD = {
    "metadata": {"deletionTimestamp": LONG_AGO, "deletionGracePeriodSeconds": 30},
    "status": {"phase": "Running", "startTime": LONG_AGO,
               "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": LONG_AGO}],
               "containerStatuses": [{"ready": True, "restartCount": 0,
                                      "state": {"running": {"startedAt": LONG_AGO}}}]}}


@dataclasses.dataclass(frozen=True)
class Scene:
    fault: str
    gpus: int
    kind: str
    api: str
    # "restart": the fault begins while ndp is stopped, and ndp restarts once more while the fault lasts.
    when: str

    def __str__(self):
        return "-".join(map(str, dataclasses.astuple(self))).replace(" ", "-")


@dataclasses.dataclass
class Outcome:
    """Sets contain the numbers of GPUs. A time is None if the event did not happen."""

    withdrawn_after_s: float | None = None
    advertised_while_bad: bool = False
    ever_withdrawn: set[int] = dataclasses.field(default_factory=set)
    healthy_during_fault: set[int] = dataclasses.field(default_factory=set)
    recovered_after_s: float | None = None
    evicted: set[int] = dataclasses.field(default_factory=set)
    reasons: set[str] = dataclasses.field(default_factory=set)
    sessions: int = 0
    alive: bool = True

    def as_json(self):
        return json.dumps(dataclasses.asdict(self), default=sorted)


class SceneRun:
    def __init__(self, agent, scene):
        self.agent, self.node, self.scene = agent, agent.node, scene
        self.all, self.bad = set(range(scene.gpus)), scene.gpus - 1
        self.outcome = Outcome()
        self.gpu_of_pod = {}
        self.must_stay_out = False
        self.lists_seen = 0
        self.healthy = set()

        self.node.up("dgx-h100", "--gpus", str(scene.gpus))
        self.node.sim("set --timeout-ms 1500")
        if scene.kind == "mig":
            for gpu in self.all:
                self.node.partition(gpu, "3g.40gb*2")
        self.machine = self.node.gpus()
        self.gpu_of = {device["uuid"]: index for index, gpu in enumerate(self.machine)
                       for device in [gpu, *gpu.get("mig", [])]}
        self.dra = Dra(self.node) if scene.api == "dra" else None
        if not self.dra:
            self.node.start_kubelet()
            self.record_deletions()

    def record_deletions(self):
        usual = self.agent.api.answer

        def answer(method, path, query, body):
            if "/default/pods/" not in path:
                return usual(method, path, query, body)
            if "gracePeriodSeconds" in body:
                raise Refused(422, "ndp evicts only with the pod's own grace period")
            if method == "DELETE" and not body.get("dryRun"):
                self.outcome.evicted.add(self.gpu_of_pod[path.rpartition("/")[2]])
            return WORKING_POD

        self.agent.api.answer = answer

    def start_plugin(self):
        config = {"rescanInterval": "2s", "health": HEALTH, "dra": {"evict": True, "evictMinAge": "0s"}}
        if self.scene.kind == "shared":
            config["sharing"] = {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}
        flags = "--mig-strategy=single", "--fail-on-init-error=false"
        if self.dra:
            self.plugin = self.dra.start("--api=dra", *flags, config=config)
            self.dra.register()
        else:
            self.plugin = self.node.start_plugin(f"--agent-dir={self.agent.link.parent}", *flags, config=config)
        eventually(self.plugin.status, "the plugin answers")

    def stop_plugin(self):
        self.look()
        self.plugin.stop()
        if self.dra:
            (self.dra.agent / "dra-slices.json").unlink(missing_ok=True)
        elif self.node.resources():
            self.node.wait_for(endpoints=0)
            self.lists_seen = len(self.node.lists())
        self.healthy = set()

    def start_pods(self):
        if self.dra:
            for name in self.dra.devices():
                assert isinstance(prepared := self.dra.prepare(name, name), list), prepared
            return
        for number in range(len(self.node.resources()[GPU]["devices"])):
            (device,) = self.node.allocate(1, pod=f"pod{number}")["devices"]
            self.gpu_of_pod[f"pod{number}"] = self.gpu_of[device.partition("::")[0]]
        self.agent.start("--evict")

    def new_device_lists(self):
        """Each is a list of (GPU, whether the device is Healthy)."""
        if not self.dra:
            lists = self.node.lists()[self.lists_seen:]
            self.lists_seen += len(lists)
            return [[(self.gpu_of[each["id"].partition("::")[0]], each["health"] == "Healthy")
                     for each in sent["devices"]] for sent in lists]
        devices = [(self.gpu_of[each["attributes"]["uuid"]["string"]],
                    {taint["effect"] for taint in each.get("taints", [])}) for each in self.dra.devices().values()]
        # Kubernetes deletes the pods of a device that has this taint.
        self.outcome.evicted |= {gpu for gpu, effects in devices if "NoExecute" in effects}
        return [[(gpu, effects <= {"None"}) for gpu, effects in devices]]

    def look(self):
        self.outcome.alive &= self.plugin.process.poll() is None
        for devices in self.new_device_lists():
            self.healthy = {gpu for gpu, healthy in devices if healthy}
            self.outcome.ever_withdrawn |= {gpu for gpu, healthy in devices if not healthy}
            self.outcome.advertised_while_bad |= self.must_stay_out and self.bad in self.healthy

    def watch(self, until=lambda: False, seconds=LIMIT_S):
        """Returns how long it took until the condition held, or None."""
        start = time.monotonic()
        while self.outcome.alive and time.monotonic() < start + seconds:
            self.look()
            if self.outcome.alive and until():
                return round(time.monotonic() - start, 1)
            time.sleep(0.2)
        return None

    def xid(self, xid, action, text):
        """The driver reports an XID as an event and in the kernel log, and sets the recovery action."""
        gpu = self.machine[self.bad]
        instance = gpu["mig"][0]["gi"] if xid == 94 and self.scene.kind == "mig" else None
        self.node.sim(f"set --gpu {self.bad} --recovery-action {action}")
        self.node.xid(self.bad, xid, *([] if instance is None else ["--gi", str(instance)]))
        place = gpu["pci"].removesuffix(".0") + ("" if instance is None else f" GPU-I:{instance:02}")
        self.node.sim("log", "--message", f"NVRM: Xid (PCI:{place}): {xid}, pid=7, name=python, {text}")

    def begin_fault(self):
        sim, gpu = self.node.sim, f"--gpu {self.bad}"
        match self.scene.fault:
            case "slow driver":
                sim("function --function all --hang" if self.scene.when == "running"
                    else "function --function nvmlDeviceGetUUID --hang")
            case "slow error":
                for how in "--latency 1s", "--error unknown":
                    sim(f"function --function {POLLED} {gpu} {how}")
            case "stall":
                sim(f"gpu {gpu} --state times-out")
            case "hang":
                sim(f"gpu {gpu} --state hung")
            case "lost":
                sim(f"gpu {gpu} --state lost")
            case "missing":
                sim(f"gpu {gpu} --remove")
            case "contained":
                needs_reset = "No" if self.scene.kind == "whole" else "Yes"
                self.xid(94, 4, f"Contained: SM (0x1). RST: No, D-RST: {needs_reset}")
            case "xid 48":
                self.xid(48, 1, "An uncorrectable double bit error (DBE) has been detected on GPU")

    def end_fault(self):
        if self.scene.fault == "missing":
            self.node.sim(f"gpu --gpu {self.bad} --add")
        self.node.sim("clear")
        if (self.scene.fault, self.scene.when) == ("lost", "restart") and self.outcome.alive:
            # This session has no handle for the GPU. On a real node, a lost GPU needs a reboot.
            self.node.ndp("health", "clear", self.machine[self.bad]["uuid"])

    def bad_gpu_is_withdrawn(self):
        return self.bad not in self.healthy and self.plugin.conditions(blocks=True)

    def follow_bad_gpu(self, evicts):
        self.outcome.withdrawn_after_s = self.watch(self.bad_gpu_is_withdrawn)
        self.must_stay_out = True
        if self.scene.when == "restart":
            self.watch(lambda: self.healthy == self.all - {self.bad})
            self.stop_plugin()
            self.start_plugin()
        self.watch(seconds=OBSERVE_S)
        self.watch(lambda: self.healthy == self.all - {self.bad} and (self.outcome.evicted or not evicts))
        self.must_stay_out = False

    def run(self, evicts):
        """`evicts`: whether to wait for an eviction, which can be late on a busy machine."""
        self.start_plugin()
        assert self.watch(lambda: self.healthy == self.all) is not None
        self.start_pods()
        self.node.await_events()
        self.node.until_called(POLLED, 2 * self.scene.gpus)
        self.outcome.ever_withdrawn.clear()

        if self.scene.when == "restart":
            self.stop_plugin()
        self.begin_fault()
        if self.scene.when == "restart":
            self.start_plugin()
        if self.scene.fault == "slow error":
            self.node.until_called(POLLED, self.scene.gpus)
            self.watch(seconds=2)
            self.end_fault()
        if self.scene.fault.startswith("slow"):
            self.watch(seconds=OBSERVE_S)
        else:
            self.follow_bad_gpu(evicts)
        self.outcome.healthy_during_fault = self.healthy
        self.outcome.sessions = self.node.calls()["nvmlInitWithFlags"]
        if self.outcome.alive:
            self.outcome.reasons = {each["reason"] for each in self.plugin.conditions(blocks=True)}

        self.end_fault()
        self.outcome.recovered_after_s = self.watch(lambda: self.healthy == self.all)
        return self.outcome
