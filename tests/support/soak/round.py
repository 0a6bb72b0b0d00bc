"""Runs a plan on a simulated node, repairs everything, and compares the node's offer with that of a fresh plugin."""

from __future__ import annotations

import collections
import contextlib
import datetime
import fcntl
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from support.sim.mps import Client, Mps
from support.sim.node import GPU, LIMIT_S, Node, Plugin, eventually, quick
from support.sim.service import Service
from support.sim.smi import Smi
from support.soak.checks import Agent, held_twice, metrics_differences, status_differences
from support.soak.claims import Claims, attribute
from support.soak.holders import DEVICE_PLUGIN, DRA, uuid_of
from support.soak.invariants import Division
from support.soak.plan import SETTLE_MS, Plan, merged
from support.soak.watch import SAID_RESET, Watch, status_of

# Makes a GPU Unhealthy, and the GPU comes back by itself.
XID = 61
# Without polls only an event reports a fault.
QUICK = quick(watchdog="1s")
EVENTS_ALONE = quick(watchdog="1s", polling={"interval": "1h"})


class Round:
    def __init__(self, folder: pathlib.Path, plan: Plan) -> None:
        self.plan = plan
        self.good_config = merged(plan.config, EVENTS_ALONE)
        self.layouts_file = folder / "layouts.yaml"
        self.bad_layout: dict[str, Any] = {}  # a change of the configuration
        if plan.contained:  # on a busy machine, the short watchdog takes a good GPU for one that hangs
            self.good_config["health"] = self.good_config["health"] | {"watchdog": "60s"}
        if plan.contained and plan.machine.divisions:
            self.good_config = merged(self.good_config, {"mig": {"configFile": str(self.layouts_file)}})
        self.changes: dict[str, Any] = {}  # of the configuration, by the last step
        self.host_service: Service | None = None  # the last one that was started
        self.node = Node(folder)
        self.fresh = Node(folder / "fresh", root=self.node.root)
        self.claims, self.fresh_claims = Claims(self.node), Claims(self.fresh)
        self.agents: dict[Plugin, Agent] = {}
        self.polls = False
        self.told: list[str] = []  # each step and its result
        self.ended: list[Plugin] = []  # by us
        self.clients: list[socket.socket] = []  # of `ndp` commands that may not be answered yet
        self.mps_program = Mps(self.node, "mps.yaml") if plan.machine.uses_mps else None
        self.mps_args = self.mps_program.plugin_args if self.mps_program else []
        self.mps_clients: list[Client] = []

    def play(self) -> None:
        for command in self.plan.machine.up:
            self.node.sim(command)
        self.smi = Smi(self.node)
        self.node.start_kubelet(self.plan.kubelet, "--topology-policy")
        self.seen = Watch(self.node, self.smi, self.plan, self.claims)
        self.write_layouts()
        self.config(self.plan.first_config)
        (self.node.dir / "service.yaml").symlink_to("config.yaml")
        if self.mps_program:
            self.mps_program.start()
        self.start()
        if self.plan.contained:
            self.until_as_wanted()
            self.seen.spare_all()
        for step in self.plan.steps:
            time.sleep(step.after_ms / 1000)
            if step.after_ms >= SETTLE_MS:
                self.until_all_agree()
            if step.action == "end_pods" or (step.action == "kubelet" and step.what["command"] == "release"):
                self.check_invariants()  # while the pods are still there
            outcome = getattr(self, step.action)(step.what)
            self.tell(f"{step}" + (f"  -> {outcome}" if outcome else ""))
            # At each new pod, even one without GPUs, a kubelet looks at what other pods hold.
            self.node.ask("allocate", resource=self.plan.machine.resources[0], count=0, pod="any")
            self.check_alive()
            self.check_invariants(quick=True)
            self.check_holders()
        self.until_all_agree()
        self.check_invariants(quick=True)
        for repair in self.plan.repairs:
            self.tell(repair.replace("_", " "))
            getattr(self, repair)()
        self.finish_resets()
        if self.mps_program:
            self.repair_mps()
        self.until_as_wanted()
        self.seen.history.spared.clear()  # each GPU gets a fault below
        offered = self.offer_of_a_fresh_plugin()
        self.until_offered(offered)
        self.until_all_agree()
        self.until_a_fault_is_noticed(offered)
        self.until_offered(offered)
        self.until_all_agree()
        self.check_alive()

    def tell(self, what: str) -> None:
        """With the time of the logs."""
        self.told.append(f"{datetime.datetime.now(datetime.UTC):%M:%S.%f}"[:-3] + f"  {what}")

    def close(self) -> None:
        for client in (*self.clients, *self.mps_clients):
            client.close()
        if self.mps_program:
            self.mps_program.close()
        self.fresh.close()
        self.node.close()
        self.fresh_claims.close()
        self.claims.close()
        for agent in [*self.agents.values(), *self.fresh_claims.agents.values()]:
            agent.close()

    # -- steps. They return any refusal, which does not fail the round -----------------------------
    def sim(self, commands: str) -> str:
        if gpu := re.search(r"--gpu (\d+)", commands):
            # A reset ends XID 48, but another instance may hear any other fault only afterwards.
            self.seen.touch(int(gpu[1]), may_fail="--xid 48" not in commands)
            if "--remove" in commands:
                self.seen.history.unnoticed.add(self.seen.uuids[int(gpu[1])])
        destroys = re.search(r"^mig|driver|--remove|--add", commands)
        self.seen.driver_replaced |= bool(destroys) and not self.plan.contained
        with self.seen.destroying() if destroys else contextlib.nullcontext():
            answers = [self.node.sim(command, ok=False).strip() for command in commands.split("; ")]
        return "; ".join(filter(None, answers))

    def kubelet(self, command: dict[str, Any]) -> str:
        """A pod takes what it can get through either API."""
        if command["command"] == "release":
            self.claims.end(command["pod"])
        if command["command"] == "allocate":
            free = self.claims.free(command["resource"])[: command.get("count", 1)]
            if prepared := self.claims.take((command["pod"], device) for device in free):
                self.tell(f"claims {prepared}")
        return self.node.ask(**command).get("error", "")

    def fill(self, _: str) -> None:
        """New pods take every device that the kubelet or the scheduler would hand out."""
        self.claims.take((f"claim{len(self.told)}-{at}", device) for at, device in enumerate(self.claims.free()))
        pods = 0
        for name in devices(self.node):
            while self.node.ask("allocate", resource=name, pod=f"fill{len(self.told)}-{pods}").get("devices"):
                pods += 1

    def late_claims(self, _: str) -> str:
        """The scheduler has not seen the last slices, so it gives out devices that are tainted or withdrawn."""
        usable, free = self.seen.look(), self.claims.free()
        late = [device for device in self.claims.unallocated(self.claims.known.values())
                if attribute(device, "uuid") in usable and device not in free]  # fmt: skip
        # Most of them wait for the whole limit.
        prepared = self.claims.take(((f"late{len(self.told)}-{at}", each) for at, each in enumerate(late)), limit_s=3)
        return f"{len(prepared)} of {len(late)} are prepared"

    def api(self, change: dict[str, str]) -> None:
        """By "label" or by "setting". It stays the wanted one after the repairs."""
        self.seen.history.spared.clear()  # no API has the GPUs for some seconds
        if "label" in change:
            self.claims.set_label(change["label"])
        else:
            self.good_config = merged(self.good_config, {"api": change["setting"]})
            self.config(self.changes)

    def wants_dra(self) -> bool:
        return (self.claims.label or self.good_config.get("api")) == DRA

    def has_its_api(self, status: dict[str, Any]) -> bool:
        changing = any(each["reason"] == "ApiChanging" for each in status["conditions"])
        return status.get("usesDra", False) == self.wants_dra() and not changing

    def until_api(self, _: str) -> str:
        end = time.monotonic() + 15
        while time.monotonic() < end:
            with contextlib.suppress(OSError, LookupError):  # no instance answers
                if self.has_its_api(self.status()):
                    return ""
            time.sleep(0.2)
        return "it does not get that far"

    def end_pods(self, which: dict[str, int]) -> None:
        """Those of a "gpu", or "all but one in" so many."""
        for front_end in self.seen.front_ends:
            holders = front_end.holders()
            if "gpu" in which:
                gpu = self.seen.uuids[which["gpu"]]
                names = {each.name for each in holders
                         if any(self.seen.parents[uuid_of(device)] == gpu for device in each.devices)}  # fmt: skip
            else:
                every = sorted({each.name for each in holders})
                names = set(every) - set(every[:: which["all but one in"]])
            for name in names:
                front_end.end(name)

    def layout(self, name: str) -> None:
        """It stays the wanted one after the repairs."""
        for gpu, (now, then) in enumerate(zip(self.wanted_division() or [], self.plan.machine.divisions[name],
                                              strict=True)):  # fmt: skip
            if now != then:
                self.seen.touch(gpu)
        self.good_config = merged(self.good_config, {"mig": {"layout": name}})
        self.config(self.changes)

    def spoil_layout(self, what: str) -> None:
        """Until the repairs. The last layout that worked must stay."""
        self.seen.history.bad_layout = True
        if what == "its name":
            self.bad_layout = {"mig": {"layout": "frist"}}
            self.config(self.changes)
        elif what == "its file":
            self.write_layouts(typo=[{"devices": "all", "mig-enable": False}])
        else:
            self.layouts_file.unlink(missing_ok=True)

    def write_layouts(self, **more: list[dict[str, Any]]) -> None:
        layouts = {
            name: [{"devices": [gpu], "mig-enabled": profiles is not None}
                   | ({"mig-devices": collections.Counter(profiles)} if profiles else {})
                   for gpu, profiles in enumerate(division)]
            for name, division in self.plan.machine.divisions.items()
        }  # fmt: skip
        new = self.layouts_file.with_suffix(".new")
        new.write_text(json.dumps({"version": "v1", "mig-configs": layouts | more}))
        new.rename(self.layouts_file)

    def wanted_division(self) -> Division | None:
        return self.plan.machine.divisions.get(self.good_config.get("mig", {}).get("layout"))

    def service(self, what: str) -> str:
        last = self.host_service
        if what == "start":
            if last and last.process.poll() is None:
                return "it runs already"
            self.host_service = Service(self.node, *self.mps_args)
            self.host_service.systemd.close()
        elif last and last not in self.ended:
            self.end(last, signal.Signals[f"SIG{what}"])
        else:
            return "it does not run"
        return ""

    def reboot(self, _: str) -> None:
        """A hard one. The kubelet keeps its pods, and the service comes back if it has run."""
        had_service = self.host_service is not None and self.host_service not in self.ended
        for plugin in self.node.plugins:
            if plugin.process.poll() is None:
                self.end(plugin, signal.SIGKILL)
                plugin.process.wait()
        had_mps = self.mps_program is not None and self.mps_program.process.poll() is None
        if self.mps_program:
            self.mps_program.close()
            self.mps("clients leave")
        self.let_reset_go_on("")
        eventually(self.no_round_is_locked, "nvidia-smi has ended")
        self.check_invariants()
        self.node.ask("stop", leave_socket=True)
        self.claims.reboot()
        with self.seen.destroying():
            self.node.sim("boot")
        self.node.sim("set --persistence 1")  # as nvidia-persistenced does
        shutil.rmtree(self.node.dir / "cdi", ignore_errors=True)
        if had_service:
            self.service("start")
        self.node.do("start")
        self.start()
        if had_mps:
            self.mps("start")
        if self.plan.contained and self.seen.history.spared:
            # With a second instance, the layout would wait, and the first list would not.
            self.until(lambda: list(self.seen.withheld_now()), "the good GPUs do not come back after a boot")

    def no_round_is_locked(self) -> bool:
        path = self.node.kubelet_dir / ".ndp-maintenance-v1/lock"
        with contextlib.suppress(FileNotFoundError), path.open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return True

    def let_reset_go_on(self, _: str) -> None:
        for hold in self.smi.folder.glob("hold *"):
            hold.unlink()

    def watch(self, seconds: int) -> None:
        """In this time no list may offer what a pod holds under another name, not even for a moment."""
        seen = len(self.node.events("list"))
        time.sleep(seconds)
        for sent in self.node.events("list")[seen:]:
            healthy = [device["id"] for device in sent["devices"] if device["health"] == "Healthy"]
            self.check_holders({"resource": sent["resource"], "devices": healthy})

    def until_reset(self, phase: str) -> str:
        """Until a reset has this reason, or is in this call of nvidia-smi, where it then stays until the repairs."""
        if phase.startswith("-"):
            self.smi.hold(phase)
        end = time.monotonic() + 20
        while phase not in self.smi.calls() and phase not in (reasons := self.reset_reasons()):
            if not reasons or time.monotonic() > end:
                return "it does not get that far"
            time.sleep(0.2)
        return ""

    def until_divided(self, _: str = "") -> None:
        def divided() -> bool:
            self.do_what_it_asks_for()
            status = self.status()
            return (status["migLayout"] == {"name": self.good_config["mig"]["layout"], "state": "success"}
                    and not self.reset_reasons() and set(self.plan.machine.resources) <= set(self.lists()))

        eventually(divided, "the GPUs have their MIG layout", 180, pause=0.1)

    def until_dividing(self, phase: str) -> str:
        """A change that is half done stays so until the simulator's faults are cleared."""
        destroy = "nvmlGpuInstanceDestroy"
        if phase == "half done":
            self.node.sim(f"function --function {destroy} --hang")
        end = time.monotonic() + 25
        while not (destroy in self.node.calls() or (phase == "begun" and self.reset_reasons())):
            if time.monotonic() > end:
                return "it does not get that far"
            time.sleep(0.5)
        return ""

    def reset_reasons(self) -> set[str]:
        with contextlib.suppress(OSError, LookupError):  # no instance answers
            return {each["reason"] for each in self.status()["conditions"]} & {"ResetWaits", "Maintenance"}
        return set()

    def config(self, changes: dict[str, Any]) -> None:
        self.changes = changes
        config = merged(merged(self.good_config, changes), self.bad_layout)
        if self.mps_program:  # it must look often, because it gets no events
            new = self.mps_program.config.with_suffix(".new")
            new.write_text(json.dumps(merged(config, QUICK)))
            new.rename(self.mps_program.config)
        self.node.write_config(config)

    def start(self, _: str = "") -> str:
        if len(self.instances) == 2:
            return "two are there already"
        name = f"agent{len(self.agents)}"
        args = [f"--config-file={self.node.dir / 'config.yaml'}", *self.mps_args]
        if self.plan.claims:
            self.claims.start_plugin(name, *args)
            self.agents |= self.claims.agents
        else:
            agent = Agent(self.node.dir / name)
            self.agents[self.node.start_plugin(agent.plugin_arg, *args)] = agent
        return ""

    def signal(self, what: str) -> str:
        name, which = what.split()
        if not self.instances:
            return "none is there"
        plugin = self.instances[0 if which == "oldest" else -1]
        if name != "HUP":
            self.end(plugin, signal.Signals[f"SIG{name}"])
        elif not plugin.web.exists():
            return "it is still starting and would end"
        else:
            plugin.signal(signal.SIGHUP)
        return ""

    def end(self, plugin: Plugin, number: int) -> None:
        if plugin not in self.ended:
            self.ended.append(plugin)
        if number == signal.SIGKILL:  # it may be changing any GPU that needs a change
            self.seen.history.may_fail |= set(self.seen.uuids) - set(self.seen.history.spared)
        plugin.signal(number)

    def mps(self, what: str) -> str:
        """To `mps-control-daemon`, its control daemon, or a program that uses a GPU through it."""
        program = self.mps_program
        assert program is not None
        try:
            if what == "client":
                self.mps_clients.append(Client(program.pipe))
            elif what == "clients leave":
                while self.mps_clients:
                    self.mps_clients.pop().close()
            elif what == "fault":
                self.mps_clients[-1].connection.sendall(b"fault\n")
            elif what in ("crash", "hang"):
                os.kill(program.control(), signal.SIGKILL if what == "crash" else signal.SIGSTOP)
            elif what == "kill":
                program.close()
            elif what == "end":
                signal_when_loaded(program.process, signal.SIGTERM)
            elif what == "start" and program.process.poll() is None:
                return "it runs already"
            elif what == "start":
                program.start()
            else:
                program.simulate(what)
        except (LookupError, OSError) as error:
            return str(error)
        return ""

    def ndp(self, request: dict[str, str]) -> None:
        """To all instances, as `ndp release` and the like, but without waiting for the answers."""
        if self.plan.contained and request.get("gpu", "").isdigit():  # an index may move when a GPU is removed
            self.seen.touch(int(request["gpu"]))
            request = request | {"gpu": self.seen.uuids[int(request["gpu"])]}
        for path in (self.node.kubelet_dir / ".ndp").glob("*.sock"):
            client = socket.socket(socket.AF_UNIX)
            self.clients.append(client)
            with contextlib.suppress(OSError):  # the instance has just ended
                client.connect(str(path))
                client.sendall((json.dumps(request) + "\n").encode())

    @property
    def instances(self) -> list[Plugin]:
        """The pods."""
        return [plugin for plugin in self.alive if not isinstance(plugin, Service)]

    @property
    def alive(self) -> list[Plugin]:
        """The pods and the service."""
        return [plugin for plugin in self.node.plugins if plugin not in self.ended]

    def serving(self) -> Plugin:
        """The service, once it has taken the node, or else the newest pod."""
        service = self.host_service
        return service if service and service in self.alive and service.web.exists() else self.instances[-1]

    def status(self) -> dict[str, Any]:
        return status_of(self.serving())

    def lists(self) -> dict[str, list[dict[str, Any]]]:
        """As in the status, the slices hide what the device plugin lists for its last pods."""
        return devices(self.node) | self.claims.lists()

    def check_invariants(self, quick: bool = False) -> None:
        self.seen.check(self.alive, quick)

    def check_alive(self) -> None:
        for plugin in self.alive:
            status = plugin.process.poll()
            if status and "nonsense" in plugin.log():
                self.ended.append(plugin)  # expected: this configuration is invalid
            else:
                assert status is None, f"{plugin.log_path.name}: the plugin has ended: {status}"
        if self.mps_program:
            status = self.mps_program.process.poll()
            known = status in (None, 0, -signal.SIGKILL) or "nonsense" in self.mps_program.log_path.read_text()
            assert known, f"mps-control-daemon has ended: {status}"
        crashes = self.node.events("crashed")
        assert not crashes, f"the kubelet has crashed: {crashes[0]['why']}"

    def check_holders(self, *more: dict[str, Any]) -> None:
        pods = [*self.node.do("status")["pods"], *more]
        parents = {mig["uuid"]: gpu["uuid"] for gpu in self.seen.gpus for mig in gpu["mig"]}
        twice = list(held_twice(pods, parents))
        assert not twice, twice

    def differences(self) -> list[str]:
        """Empty also if the node has not settled: the kubelet must have the lists of exactly one instance."""
        running = [plugin for plugin in self.node.plugins if plugin.process.poll() is None]
        if not running or running != self.alive or len(self.instances) > 1:
            return []
        if self.host_service in running and not self.host_service.web.exists():
            return []
        if self.plan.claims and not self.instances:  # only a pod's agent publishes slices
            return []
        status = self.status()
        # Once it has a list, the kubelet must get it.
        withheld = list(self.seen.withheld_now()) if any(each["devices"] for each in status["resources"]) else []
        if withheld or {resource["registration"]["registered"] for resource in status["resources"]} != {True}:
            return withheld
        lists = self.lists()
        claims = [{"pod": f"uid-{each.name}", "devices": each.devices} for each in self.claims.holders()]
        indices_changed = any("--order" in told or "--remove" in told for told in self.told)
        return [*status_differences(lists, self.node.do("status")["pods"] + claims, status),
                *metrics_differences(lists, status, self.serving().get("/metrics")[1]),
                *(each for pod in self.instances for each in self.claims.differences(pod)),
                *(each for pod in self.instances for each in self.agents[pod].differences(status, indices_changed))]

    def until(self, wrong: Callable[[], list[str]], what: str, limit_s: float = LIMIT_S) -> None:
        try:
            eventually(lambda: not wrong(), f"the end of: {what}", limit_s, pause=0.1)
        except pytest.fail.Exception:
            raise AssertionError("\n  ".join([f"{what}:", *wrong()])) from None

    def until_all_agree(self) -> None:
        self.until(self.differences, "the node contradicts itself")

    def until_as_wanted(self) -> None:
        def wrong() -> list[str]:
            self.do_what_it_asks_for()
            status = self.status()
            if waits := [each["message"] for each in status["conditions"] if each["blocks"]]:
                return waits  # without a look at the GPUs, which is costly
            self.check_invariants()
            found = self.seen.not_as_wanted(status, self.wanted_division())
            if "mig" in self.good_config and status["migLayout"]["state"] != "success":
                found.append(f"the layout is {status['migLayout']}")
            if not self.has_its_api(status):
                found.append("the node has the other API")
            code, text = self.instances[0].get("/readyz")
            return found if code == 200 else [*found, f"the pod is not ready: {text}"]

        self.until(wrong, "the node does not reach the wanted state", 180)

    # -- repairs -----------------------------------------------------------------------------------
    def repair_machine(self) -> None:
        machine = json.loads(self.node.sim("status --json"))
        with self.seen.destroying():
            if not machine["driverPresent"]:
                self.node.sim("driver back")
            for gpu in machine["gpus"]:
                if gpu["state"] == "removed":
                    self.node.sim(f"gpu --gpu {gpu['gpu']} --add")
        self.node.sim("clear")

    def repair_kubelet(self) -> None:
        self.node.do("refuse", count=0)
        self.check_invariants()
        for front_end in self.seen.front_ends:
            for name in {holder.name for holder in front_end.holders()}:
                front_end.end(name)

    def leave_one_instance(self) -> None:
        self.restore_config()  # else the last one may end as well
        for _ in self.instances[1:]:
            self.signal("TERM oldest")
        for plugin in self.ended:
            plugin.process.wait(30)
        self.check_alive()
        if not self.instances:
            self.start()

    def restore_config(self) -> None:
        self.bad_layout = {}
        self.write_layouts()
        self.config({})

    def resume(self) -> None:
        self.ndp({"command": "resume"})

    def repair_mps(self) -> None:
        """After everything else, so that no failure makes it wait for a long time."""
        program = self.mps_program
        assert program is not None
        program.simulate("")
        self.mps("clients leave")
        if any("mps end" in told for told in self.told):
            self.mps("end")
            program.process.wait(30)
        if self.mps("start"):
            signal_when_loaded(program.process, signal.SIGHUP)
        started = program.root / GPU / ".started"
        uuids = {gpu["uuid"] for gpu in self.node.gpus()}

        def serves() -> bool:
            self.do_what_it_asks_for()  # it does not start while the driver is released
            return set(started.read_text().split()) == uuids

        eventually(serves, "MPS serves all GPUs")

    def finish_resets(self) -> None:
        """However they end: no pod has lost its GPU, and persistence mode is as it was."""
        if all(step.action != "until_reset" for step in self.plan.steps):
            return
        self.let_reset_go_on("")

        def over() -> bool:
            self.do_what_it_asks_for()
            return bool(self.status()["gpus"]) and not self.reset_reasons()

        eventually(over, "all resets are over", pause=0.1)
        eventually(lambda: all(map(self.smi.has_persistence, range(self.plan.machine.gpus))), "persistence", pause=0.1)
        assert not self.smi.reset_under_pods()
        if any(reset.worked for reset in self.seen.resets()) and not self.seen.history.may_fail:
            # Otherwise the check for false reports would have nothing to read.
            eventually(lambda: any(re.search(SAID_RESET, each.log()) for each in self.node.plugins), "it says so")

    def do_what_it_asks_for(self) -> None:
        """Ends a stored release, fences, and faults whose reset has left no trace that the plugin could see."""
        status = self.status()
        if "releasedSince" in status["driver"]:
            self.resume()
        # Only a poll sees that a compute mode was put right.
        polls = any(condition["reason"] == "ComputeProhibited" for condition in status["conditions"])
        if polls != self.polls:
            self.polls = polls
            self.config(QUICK if polls else {})
        for condition in status["conditions"]:
            if condition["reason"] == "GpuMissing" and self.plan.contained:
                continue  # it is back; to clear it would say that it is gone on purpose
            if condition["remedy"] == "reboot" and "gpu" in condition:  # a reboot would end the fault, and the round
                self.ndp({"command": "clear", "gpu": condition["gpu"]})
            for command in ("clear", "unfence"):
                if f"ndp health {command}" in condition.get("nextStep", ""):
                    self.ndp({"command": command, "gpu": condition["gpu"]})

    # -- the node afterwards -----------------------------------------------------------------------
    def offer_of_a_fresh_plugin(self) -> dict[str, Any]:
        self.fresh.dir.mkdir()
        self.fresh.start_kubelet(self.plan.kubelet, "--no-machine")
        # With the short watchdog, its first list would leave out a GPU that is slow on a busy machine.
        config = merged(self.good_config, {"health": {"watchdog": "60s"}})
        if self.wants_dra():
            return self.slices_of_a_fresh_plugin(config | {"api": DRA})
        plugin = self.fresh.start_plugin(*self.mps_args, config=config | {"api": DEVICE_PLUGIN})

        def complete() -> bool:
            served = plugin.status()["resources"]
            return served and len(devices(self.fresh)) == len(served)

        def unhealthy() -> list[dict[str, Any]]:
            return [device for listed in devices(self.fresh).values() for device in listed
                    if device["health"] != "Healthy"]  # fmt: skip

        def healthy_offer() -> dict[str, Any] | None:
            """MPS may have just started, or be slow to answer for a moment."""
            lists = self.fresh.events("list")
            offered = None if unhealthy() else offer(self.fresh)
            return offered if self.fresh.events("list") == lists else None

        eventually(complete, "the kubelet has every list of a fresh plugin")
        try:
            offered = eventually(healthy_offer, "all devices are Healthy")
        except pytest.fail.Exception:
            raise AssertionError(f"the repairs have left something: {unhealthy()}") from None
        plugin.kill()
        return offered

    def slices_of_a_fresh_plugin(self, config: dict[str, Any]) -> dict[str, Any]:
        plugin = self.fresh_claims.start_plugin("agent", config=config)

        def all_prepared() -> dict[str, Any] | None:
            offered = self.fresh_claims.offer()
            answers = [answer for each in offered["resources"].values() for answer in each["answers"].values()]
            return offered if answers and all(answers) else None

        offered = eventually(all_prepared, "a fresh plugin prepares a claim for each device", pause=0.1)
        plugin.kill()
        return offered

    def offer(self) -> dict[str, Any]:
        return self.claims.offer() if self.wants_dra() else offer(self.node)

    def until_offered(self, wanted: dict[str, Any]) -> None:
        def same() -> bool:
            self.do_what_it_asks_for()
            lists = {name: resource["devices"] for name, resource in wanted["resources"].items()}
            return not self.polls and self.lists() == lists and self.offer() == wanted

        try:
            eventually(same, "the node offers what a fresh plugin offers")
        except pytest.fail.Exception:
            lines = difference(wanted, self.offer())
            raise AssertionError(f"a fresh plugin offers something else\n{lines}") from None

    def until_a_fault_is_noticed(self, offered: dict[str, Any]) -> None:
        """On every GPU, by an event alone."""
        gpus = {device["uuid"]: str(gpu["gpu"]) for gpu in self.node.gpus()
                for device in [gpu, *gpu["mig"]]}  # fmt: skip
        silent = {gpus[id_.split("::")[0]] for resource in offered["resources"].values()
                  for id_ in resource["answers"]}  # fmt: skip
        sent = 0.0

        def noticed() -> bool:
            nonlocal sent
            # An event that comes while a session is opened is lost, as on real nodes.
            if time.monotonic() > sent + 1:
                sent = time.monotonic()
                self.node.xid(",".join(sorted(silent)), XID)
            for listed in self.lists().values():
                silent.difference_update(gpus[device["id"].split("::")[0]] for device in listed
                                         if device["health"] != "Healthy")  # fmt: skip
            return not silent

        try:
            eventually(noticed, "a new fault is noticed")
        except pytest.fail.Exception:
            raise AssertionError(f"XID {XID} of GPU {sorted(silent)} is not noticed") from None


def signal_when_loaded(process: subprocess.Popen, number: int) -> None:
    """While the loader still runs, no program can handle a signal."""

    def blocked() -> int:
        mask = re.findall(r"SigBlk:\s+(\w+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[0]
        return int(mask, 16) >> (number - 1) & 1

    eventually(lambda: process.poll() is not None or blocked(), "the program handles signals")
    process.send_signal(number)


def devices(node: Node) -> dict[str, list[dict[str, Any]]]:
    """The kubelet's list of each resource. It remembers lists of plugins that have ended."""
    return {name: resource["devices"] for name, resource in node.resources().items()
            if resource["endpoints"] and resource["devices"]}  # fmt: skip


def offer(node: Node) -> dict[str, Any]:
    """Everything from a plugin that pods can see."""
    file = node.cdi() or {"devices": []}
    entries = {f"{file.get('kind')}={device['name']}": device for device in file["devices"]}
    resources, cdi = {}, {}
    for name, listed in devices(node).items():
        ids = [device["id"] for device in listed]
        answers = {one: node.ask("raw-allocate", resource=name, devices=[one]) for one in ids}
        together = node.ask("raw-allocate", resource=name, devices=ids)
        for answer in [*answers.values(), together]:
            response = answer.get("response", {"annotations": {}, "cdiDevices": []})
            # Their keys end in a random number.
            response["annotations"] = sorted(response["annotations"].values())
            for names in [*response["annotations"], *response["cdiDevices"]]:
                # The file may have more: names that another instance has given out.
                cdi |= {one: entries.get(one, "not in the file") for one in names.split(",")}
        resources[name] = {"devices": listed, "answers": answers, "answer for all": together}
    common = file.get("containerEdits") if cdi else None
    return {"resources": resources, "CDI devices": cdi, "CDI for all devices": common}


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    if isinstance(value, (dict, list)) and value:
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(item, f"{path} / {key}" if path else str(key))
    else:
        yield path, value


def difference(fresh: dict[str, Any], this: dict[str, Any], most: int = 40) -> str:
    one, other = dict(leaves(fresh)), dict(leaves(this))
    lines = [f"  {path}: {one.get(path, 'nothing')}, here {other.get(path, 'nothing')}"
             for path in one | other if one.get(path, ...) != other.get(path, ...)]  # fmt: skip
    more = [f"  and {len(lines) - most} more"] if len(lines) > most else []
    return "\n".join(lines[:most] + more)
