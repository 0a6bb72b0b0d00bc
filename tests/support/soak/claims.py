"""Claims in a random round. It plays the scheduler and the kubelet's side of DRA; the agents are the real ones."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import pathlib
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from support.sim.dra import REGISTRATION, Call, claims_call
from support.sim.node import Node, Plugin
from support.soak.checks import Agent
from support.soak.holders import DRA, Holder, Offer

Json = dict[str, Any]
# What a call can end with when its instance ends or is slow.
NO_ANSWER = (OSError, StopIteration)
# The plugin answers just before this time if a claim still has to wait. The kubelet gives it 45 s.
PREPARE_S = 5


@dataclasses.dataclass
class Claim:
    pod: str
    device: str  # its name in the slices
    uuid: str
    holds: bool = False  # it was prepared, and its pod has not ended


def attribute(device: Json, name: str) -> str:
    return str(device["attributes"][name]["string"])


def lists_of(devices: list[Json]) -> dict[str, list[Json]]:
    """In the form of the kubelet's lists."""
    lists: dict[str, list[Json]] = {}
    for device in sorted(devices, key=lambda each: attribute(each, "uuid")):
        tainted = any(taint["effect"] != "None" for taint in device.get("taints", []))
        entry = {"id": attribute(device, "uuid"), "health": "Unhealthy" if tainted else "Healthy"}
        lists.setdefault(attribute(device, "resourceName"), []).append(entry)
    return lists


class Claims:
    """Threads read slices, register sockets and repeat calls, as Kubernetes would."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.label = ""  # nvidia.com/ndp.api
        self.agents: dict[Plugin, Agent] = {}
        self.registry = node.dir / "plugins_registry"
        self.claims: dict[str, Claim] = {}  # by UID; a claim has its device until it is unprepared
        self.ending: set[str] = set()
        self.rebooted: set[str] = set()  # the kubelet must prepare them again
        self.uids = (f"c{number}" for number in itertools.count())
        self.sockets: list[pathlib.Path] = []  # that are registered, oldest first
        self.files: dict[pathlib.Path, tuple[str, Json]] = {}  # as last read
        self.slices: list[Json] = []  # the API server keeps them while no pod runs
        self.known: dict[str, Json] = {}  # each device that has been published, by name
        self.unread: list[Offer] = []
        self.lock = threading.RLock()
        self.closed = threading.Event()
        self.threads: list[threading.Thread] = []
        self.errors: list[Exception] = []

    def start_plugin(self, folder: str, *args: str, **more: Any) -> Plugin:
        """With an agent in that folder."""
        self.registry.mkdir(exist_ok=True)
        agent = Agent(self.node.dir / folder, dra=True, label=self.label)
        with self.lock:
            for uid, claim in self.claims.items():
                agent.put_claim(uid, claim.pod, claim.device)
            plugin = self.node.start_plugin(agent.plugin_arg, *args, **more)
            self.agents[plugin] = agent
        if not self.threads:
            self.threads = [threading.Thread(target=self._repeat, args=(work,), daemon=True)
                            for work in (self._read_slices, self._be_kubelet)]  # fmt: skip
            for thread in self.threads:
                thread.start()
        return plugin

    def close(self) -> None:
        self.closed.set()
        for thread in self.threads:
            thread.join()

    def set_label(self, api: str) -> None:
        with self.lock:
            self.label = api
            for agent in self.agents.values():
                agent.set_label(api)

    def reboot(self) -> None:
        with self.lock:
            self.rebooted = {uid for uid, claim in self.claims.items() if claim.holds}
            self.slices = []  # a kubelet that starts deletes them

    # -- the front end -----------------------------------------------------------------------------
    def holders(self) -> list[Holder]:
        with self.lock:
            return [Holder(each.pod, DRA, (each.uuid,), DRA) for each in self.claims.values() if each.holds]

    def end(self, holder: str) -> None:
        with self.lock:
            for uid, claim in self.claims.items():
                if claim.pod == holder:
                    claim.holds = False
                    self.ending.add(uid)

    def offers(self) -> list[Offer]:
        return self._offers(self.published())

    def new_offers(self) -> list[Offer]:
        with self.lock:
            self._read_slices()
            offers, self.unread = self.unread, []
        return offers

    # -- the scheduler -----------------------------------------------------------------------------
    def published(self) -> list[Json]:
        assert not self.errors, repr(self.errors)
        self._read_slices()
        return self.slices

    def lists(self) -> dict[str, list[Json]]:
        return lists_of(self.published())

    def free(self, resource: str | None = None) -> list[Json]:
        """What the scheduler would choose from, in its order."""
        healthy = {uuid for offer in self.offers() if resource in (None, offer.resource) for uuid in offer.healthy}
        return self.unallocated(device for device in self.slices if attribute(device, "uuid") in healthy)

    def unallocated(self, devices: Iterable[Json]) -> list[Json]:
        with self.lock:
            allocated = {claim.device for claim in self.claims.values()}
            return [device for device in devices if device["name"] not in allocated]

    def take(self, wanted: Iterable[tuple[str, Json]], limit_s: int = PREPARE_S) -> list[str]:
        """One claim for each pod and device. Returns those that were prepared; the others are given up."""
        with self.lock:
            new = {next(self.uids): Claim(pod, each["name"], attribute(each, "uuid")) for pod, each in wanted}
            self.claims |= new
            for agent, (uid, claim) in itertools.product(self.agents.values(), new.items()):
                agent.put_claim(uid, claim.pod, claim.device)
        prepared = self._call("Prepare", list(new), limit_s)
        with self.lock:
            for uid in prepared:
                new[uid].holds = True
            self.ending |= set(new) - set(prepared)
        return prepared

    def offer(self) -> Json:
        """Everything that pods can see, in the form of random_round.offer. Names depend on the node's past."""
        free = self.free()
        prepared = self.take((("probe", device) for device in free), limit_s=45)
        answers = {}
        for uid in prepared:
            claim = self.claims[uid]
            device = self.known[claim.device]
            text = (self.node.dir / f"cdi/k8s.gpu.nvidia.com-claim_{uid}.yaml").read_text()
            spec = json.loads(text.replace(str(self.node.kubelet_dir), "kubelet"))
            answers[claim.uuid] = {
                "attributes": {key: value for key, value in device["attributes"].items() if key != "nvlinkGroup"},
                "capacity": device["capacity"],
                "CDI": [each["containerEdits"] for each in (spec, *spec["devices"])],
            }
        self.end("probe")
        self._be_kubelet()
        resources = {name: {"devices": listed, "answers": {one["id"]: answers.get(one["id"]) for one in listed}}
                     for name, listed in self.lists().items()}  # fmt: skip
        return {"resources": resources}

    def _offers(self, devices: list[Json]) -> list[Offer]:
        return [Offer(resource, frozenset(each["id"] for each in listed if each["health"] == "Healthy"), DRA)
                for resource, listed in lists_of(devices).items()]  # fmt: skip

    # -- the slices --------------------------------------------------------------------------------
    def _repeat(self, work: Callable[[], None]) -> None:
        try:
            while not self.closed.wait(0.05):
                work()
        except Exception as error:
            self.errors.append(error)

    def differences(self, plugin: Plugin) -> Iterator[str]:
        """`plugin`: the only pod."""
        wanted = {each["name"]: [taint["key"] for taint in each.get("taints", [])] for each in self.published()}
        if self.agents and (there := self.agents[plugin].api.devices()) != wanted:
            yield f"the API server has {there}, not {wanted}"

    def _read_slices(self) -> None:
        """As the pods give them to their agents. Of two pods, the newer one has the last word."""
        with self.lock:
            for plugin, agent in self.agents.items():
                if plugin.process.poll() is None:
                    with contextlib.suppress(FileNotFoundError):
                        self._read_file(agent.folder / "dra-slices.json")

    def _read_file(self, path: pathlib.Path) -> None:
        text = path.read_text()
        is_new = self.files.get(path, ("", {}))[0] != text
        if is_new:
            self.files[path] = text, json.loads(text)
        file = self.files[path][1]
        self.slices = file.get("devices", [])
        if is_new and file["wanted"]:
            self.known |= {device["name"]: device for device in self.slices}
            # Slices replace all resources at once.
            gone = set(lists_of(list(self.known.values()))) - set(lists_of(self.slices))
            self.unread += [*self._offers(self.slices), *(Offer(name, frozenset(), DRA) for name in gone)]

    # -- the kubelet -------------------------------------------------------------------------------
    def _be_kubelet(self) -> None:
        for path in set(self.registry.glob("*.sock")) - set(self.sockets):
            with contextlib.suppress(*NO_ANSWER):
                next(Call(path, REGISTRATION + "GetInfo").messages)
                next(Call(path, REGISTRATION + "NotifyRegistrationStatus", bytes([1 << 3, 1])).messages)
                self.sockets.append(path)
        with self.lock:
            self.sockets = [path for path in self.sockets if path.exists()]
            self.rebooted -= self.ending
            ending, again = list(self.ending), list(self.rebooted)
        done = self._call("Unprepare", ending)
        with self.lock:
            for uid in done:
                self.claims.pop(uid, None)
                self.ending.discard(uid)
        prepared = self._call("Prepare", again)
        with self.lock:
            self.rebooted -= set(prepared)

    def _call(self, method: str, uids: list[str], limit_s: int = PREPARE_S) -> list[str]:
        """Returns the claims for which it has worked. The newest instance that listens gets the call."""
        for path in reversed(self.sockets if uids else []):
            try:
                call = claims_call(path, method, *uids, timeout_s=limit_s)
            except OSError:
                continue
            with contextlib.suppress(*NO_ANSWER):
                return [uid for uid, outcome in call.outcomes().items() if not isinstance(outcome, str)]
            break
        return []
