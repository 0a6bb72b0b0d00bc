"""Runs a plan on a simulated node, repairs everything, and compares the node's offer with that of a fresh plugin."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest
from random_checks import Agent, held_twice, metrics_differences, status_differences
from random_plan import SETTLE_MS, Plan, merged
from simmps import Mps
from simnode import GPU, Node, Plugin, eventually, quick
from simsmi import Smi

# Makes a GPU Unhealthy, and the GPU comes back by itself.
XID = 61
# Without polls only an event reports a fault.
QUICK = quick(watchdog="1s")
EVENTS_ALONE = quick(watchdog="1s", polling={"interval": "1h"})


class Round:
    def __init__(self, folder: pathlib.Path, plan: Plan) -> None:
        self.plan = plan
        self.good_config = merged(plan.config, EVENTS_ALONE)
        self.node = Node(folder)
        self.fresh = Node(folder / "fresh", root=self.node.root)
        self.agents: dict[Plugin, Agent] = {}
        self.polls = False
        self.told: list[str] = []  # each step and its result
        self.ended: list[Plugin] = []  # by us
        self.clients: list[socket.socket] = []  # of `ndp` commands that may not be answered yet
        self.mps_program = Mps(self.node, "mps.yaml") if plan.machine.uses_mps else None
        self.mps_args = self.mps_program.plugin_args if self.mps_program else []
        self.mps_clients: list[socket.socket] = []

    def play(self) -> None:
        for command in self.plan.machine.up:
            self.node.sim(command)
        self.smi = Smi(self.node)
        self.node.start_kubelet(self.plan.kubelet, "--topology-policy")
        self.config(self.plan.first_config)
        if self.mps_program:
            self.mps_program.start()
        self.start()
        for step in self.plan.steps:
            time.sleep(step.after_ms / 1000)
            if step.after_ms >= SETTLE_MS:
                self.until_all_agree()
            outcome = getattr(self, step.action)(step.what)
            self.told.append(f"{step}" + (f"  -> {outcome}" if outcome else ""))
            # At each new pod, even one without GPUs, a kubelet looks at what other pods hold.
            self.node.ask("allocate", resource=self.plan.machine.resources[0], count=0, pod="any")
            self.check_alive()
            self.check_holders()
        self.until_all_agree()
        for repair in self.plan.repairs:
            self.told.append(repair.replace("_", " "))
            getattr(self, repair)()
        if self.mps_program:
            self.repair_mps()
        self.finish_resets()
        if "mig" in self.good_config:
            self.until_divided()
        offered = self.offer_of_a_fresh_plugin()
        self.until_offered(offered)
        self.until_all_agree()
        self.until_a_fault_is_noticed(offered)
        self.until_offered(offered)
        self.until_all_agree()
        self.check_alive()

    def close(self) -> None:
        for client in self.clients + self.mps_clients:
            client.close()
        if self.mps_program:
            self.mps_program.close()
        for agent in self.agents.values():
            agent.close()
        self.fresh.close()
        self.node.close()

    # -- steps. They return any refusal, which does not fail the round -----------------------------
    def sim(self, commands: str) -> str:
        answers = [self.node.sim(command, ok=False).strip() for command in commands.split("; ")]
        return "; ".join(filter(None, answers))

    def kubelet(self, command: dict[str, Any]) -> str:
        return self.node.ask(**command).get("error", "")

    def fill(self, _: str) -> None:
        """New pods take every device that the kubelet would hand out."""
        pods = 0
        for name in devices(self.node):
            while self.node.ask("allocate", resource=name, pod=f"fill{len(self.told)}-{pods}").get("devices"):
                pods += 1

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
            status = self.instances[0].status()
            return (status["migLayout"] == {"name": self.good_config["mig"]["layout"], "state": "success"}
                    and not self.reset_reasons() and set(self.plan.machine.resources) <= set(devices(self.node)))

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
            return {each["reason"] for each in self.instances[-1].conditions()} & {"ResetWaits", "Maintenance"}
        return set()

    def config(self, changes: dict[str, Any]) -> None:
        config = merged(self.good_config, changes)
        if self.mps_program:  # it must look often, because it gets no events
            new = self.mps_program.config.with_suffix(".new")
            new.write_text(json.dumps(merged(config, QUICK)))
            new.rename(self.mps_program.config)
        self.node.write_config(config)

    def start(self, _: str = "") -> str:
        if len(self.instances) == 2:
            return "two are there already"
        agent = Agent(self.node.dir / f"agent{len(self.agents)}")
        config = f"--config-file={self.node.dir / 'config.yaml'}"
        self.agents[self.node.start_plugin(config, agent.plugin_arg, *self.mps_args)] = agent
        return ""

    def signal(self, what: str) -> str:
        name, which = what.split()
        if not self.instances:
            return "none is there"
        plugin = self.instances[0 if which == "oldest" else -1]
        if name != "HUP":
            self.ended.append(plugin)
        elif not plugin.web.exists():
            return "it is still starting and would end"
        plugin.signal(signal.Signals[f"SIG{name}"])
        return ""

    def mps(self, what: str) -> str:
        """To `mps-control-daemon`, its control daemon, or a program that uses a GPU through it."""
        program = self.mps_program
        assert program is not None
        try:
            if what == "client":
                self.mps_clients.append(socket.socket(socket.AF_UNIX))
                self.mps_clients[-1].connect(str(program.pipe / "control"))
                self.mps_clients[-1].sendall(f"client {os.getpid()}\n".encode())
            elif what == "clients leave":
                while self.mps_clients:
                    self.mps_clients.pop().close()
            elif what == "fault":
                self.mps_clients[-1].sendall(b"fault\n")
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
        for path in (self.node.kubelet_dir / ".ndp").glob("*.sock"):
            client = socket.socket(socket.AF_UNIX)
            self.clients.append(client)
            with contextlib.suppress(OSError):  # the instance has just ended
                client.connect(str(path))
                client.sendall((json.dumps(request) + "\n").encode())

    @property
    def instances(self) -> list[Plugin]:
        return [plugin for plugin in self.node.plugins if plugin not in self.ended]

    def check_alive(self) -> None:
        for plugin in self.instances:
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
        has_mig = any(id_.startswith("MIG-") for pod in pods for id_ in pod["devices"])
        parents = {mig["uuid"]: gpu["uuid"] for gpu in self.node.gpus() for mig in gpu["mig"]} if has_mig else {}
        twice = list(held_twice(pods, parents))
        assert not twice, twice
        if "mig" in self.good_config:
            held = {id_ for pod in pods for id_ in pod["devices"] if id_.startswith("MIG-")}
            assert held <= set(parents), f"pods hold devices that were destroyed: {held - set(parents)}"

    def differences(self) -> list[str]:
        """Empty also if the node has not settled: the kubelet must have the lists of exactly one instance."""
        running = [plugin for plugin in self.node.plugins if plugin.process.poll() is None]
        if len(running) != 1 or running != self.instances:
            return []
        status = running[0].status()
        if {resource["registration"]["registered"] for resource in status["resources"]} != {True}:
            return []
        lists = devices(self.node)
        indices_changed = any("--order" in told or "--remove" in told for told in self.told)
        return [*status_differences(lists, self.node.do("status")["pods"], status),
                *metrics_differences(lists, status, running[0].get("/metrics")[1]),
                *self.agents[running[0]].differences(status, indices_changed)]  # fmt: skip

    def until_all_agree(self) -> None:
        try:
            eventually(lambda: not self.differences(), "all agree", pause=0.1)
        except pytest.fail.Exception:
            raise AssertionError("\n  ".join(["the node contradicts itself:", *self.differences()])) from None

    # -- repairs -----------------------------------------------------------------------------------
    def repair_machine(self) -> None:
        machine = json.loads(self.node.sim("status --json"))
        if not machine["driverPresent"]:
            self.node.sim("driver back")
        for gpu in machine["gpus"]:
            if gpu["state"] == "removed":
                self.node.sim(f"gpu --gpu {gpu['gpu']} --add")
        self.node.sim("clear")

    def repair_kubelet(self) -> None:
        self.node.do("refuse", count=0)
        for pod in {entry["pod"] for entry in self.node.do("status")["pods"]}:
            self.node.do("release", pod=pod)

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
        eventually(lambda: set(started.read_text().split()) == uuids, "MPS serves all GPUs")

    def finish_resets(self) -> None:
        """However they end: no pod has lost its GPU, and persistence mode is as it was."""
        if all(step.action != "until_reset" for step in self.plan.steps):
            return
        for hold in self.smi.folder.glob("hold *"):
            hold.unlink()

        def over() -> bool:
            self.do_what_it_asks_for()
            return bool(self.instances[0].status()["gpus"]) and not self.reset_reasons()

        eventually(over, "all resets are over", pause=0.1)
        eventually(lambda: all(map(self.smi.has_persistence, range(self.plan.machine.gpus))), "persistence", pause=0.1)
        assert not self.smi.reset_under_pods()

    def do_what_it_asks_for(self) -> None:
        """Ends a stored release, fences, and faults whose reset has left no trace that the plugin could see."""
        status = self.instances[0].status()
        if "releasedSince" in status["driver"]:
            self.resume()
        # Only a poll sees that a compute mode was put right.
        polls = any(condition["reason"] == "ComputeProhibited" for condition in status["conditions"])
        if polls != self.polls:
            self.polls = polls
            self.config(QUICK if polls else {})
        for condition in status["conditions"]:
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
        plugin = self.fresh.start_plugin(*self.mps_args, config=config)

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

    def until_offered(self, wanted: dict[str, Any]) -> None:
        def same() -> bool:
            self.do_what_it_asks_for()
            lists = {name: resource["devices"] for name, resource in wanted["resources"].items()}
            return not self.polls and devices(self.node) == lists and offer(self.node) == wanted

        try:
            eventually(same, "the node offers what a fresh plugin offers")
        except pytest.fail.Exception:
            lines = difference(wanted, offer(self.node))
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
            for listed in devices(self.node).values():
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
