"""Observes the node of a random round, and gives what it sees to the invariants."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
from collections.abc import Iterable, Iterator

from support.sim.node import Node, Plugin
from support.sim.smi import Smi
from support.soak import invariants
from support.soak.holders import DevicePlugin, FrontEnd, Holder, Offer, uuid_of
from support.soak.invariants import Division, History, Json, Reset, devices_of, division_of
from support.soak.plan import Plan

SAID_RESET = r" GPU was reset gpu=(\S+)"


def status_of(plugin: Plugin) -> Json:
    code, text = plugin.get("/status.json")
    if code != 200:  # a pod that relays for a service that has ended
        raise LookupError(text)
    return json.loads(text)


def require(invariant: str, violations: Iterable[str]) -> None:
    found = list(violations)
    assert not found, "\n  ".join([f"{invariant}:", *found[:10]])


class Watch:
    def __init__(self, node: Node, smi: Smi, plan: Plan, *more: FrontEnd) -> None:
        self.node = node
        self.smi = smi
        self.plan = plan
        self.front_ends: list[FrontEnd] = [DevicePlugin(node), *more]
        self.history = History()
        self.gpus = node.gpus()
        self.uuids = [gpu["uuid"] for gpu in self.gpus]
        if not plan.contained:  # trouble of the whole node can make any change fail
            self.history.may_fail = set(self.uuids)
            self.history.bad_layout = True
        self.driver_replaced = False  # then the plugin may not know yet that MIG devices are gone
        self.resets_seen = 0
        self.parents: dict[str, str] = {}  # the GPU of each device that there has been
        self.last_holders: list[Holder] = []
        self.were_destroyed: set[str] = set()  # at some time since the last check

    def holders(self) -> list[Holder]:
        return [holder for each in self.front_ends for holder in each.holders()]

    def offers(self) -> list[Offer]:
        return [offer for each in self.front_ends for offer in each.offers()]

    def new_offers(self) -> list[Offer]:
        return [offer for each in self.front_ends for offer in each.new_offers()]

    def resets(self) -> list[Reset]:
        uuids = {gpu["pci"]: gpu["uuid"] for gpu in self.gpus}
        return [Reset(uuids[pci], worked) for pci, worked in self.smi.resets()]

    # -- what the steps do -------------------------------------------------------------------------
    def spare_all(self) -> None:
        """From now on, all devices that are offered must stay so until a step touches their GPU."""
        self.new_offers()
        self.look()
        for offer in self.offers():
            for device in offer.healthy:
                self.history.spared.setdefault(self.parents[uuid_of(device)], {})[device] = offer.resource

    def touch(self, gpu: int, may_fail: bool = False) -> None:
        self.history.spared.pop(self.uuids[gpu], None)
        if may_fail:
            self.history.may_fail.add(self.uuids[gpu])

    @contextlib.contextmanager
    def destroying(self) -> Iterator[None]:
        """Devices that vanish meanwhile are not the plugin's work."""
        before = self.look()
        yield
        self.history.destroyed |= before - self.look()
        self.were_destroyed |= self.history.destroyed

    # -- checks ------------------------------------------------------------------------------------
    def look(self) -> set[str]:
        """The usable devices."""
        self.gpus = self.node.gpus()
        present = {device: gpu["uuid"] for gpu in self.gpus for device in devices_of(gpu)}
        self.parents |= present
        self.history.destroyed -= set(present)
        return set(present)

    def check(self, plugins: list[Plugin], quick: bool) -> None:
        """All invariants but 3. `quick`: without a layout, the GPUs are compared only at the next full check."""
        before = division_of(self.gpus)
        statuses = []
        for plugin in plugins:
            with contextlib.suppress(OSError, LookupError, ValueError, http.client.HTTPException):  # it starts or ends
                statuses.append(status_of(plugin))
        said_reset = {uuid for each in self.node.plugins for uuid in re.findall(SAID_RESET, each.log())}
        if not quick or self.plan.machine.divisions:
            self.look()
        resets = self.resets()
        offers = self.new_offers()
        self.check_holders(resets, offers)
        require("a good GPU was withheld", invariants.good_gpus_withheld(offers, self.history))
        around = [before, division_of(self.gpus)]
        for status in statuses or [{"conditions": []}]:
            require("a false report", invariants.false_reset_reports(status, said_reset, resets, self.history))
            if not self.driver_replaced:
                layouts = self.plan.machine.divisions
                require("a false report",
                        invariants.false_layout_reports(status, around, self.gpus, layouts, self.history))  # fmt: skip
        missing = [{each["gpu"] for each in status["conditions"] if each["reason"] == "GpuMissing"}
                   for status in statuses]  # fmt: skip
        if plugins and len(statuses) == len(plugins):
            self.history.unnoticed -= set.intersection(*missing)

    def check_holders(self, resets: list[Reset], offers: list[Offer]) -> None:
        holders = self.holders()
        require("a held device was changed", invariants.held_devices_changed(holders, self.gpus, [], self.history))
        # These have been there all the time since the last check.
        stayed = [holder for holder in holders if holder in self.last_holders]
        new, self.resets_seen, self.last_holders = resets[self.resets_seen :], len(resets), holders
        # After a boot, a broken GPU is reset before its MIG devices come back.
        in_use = [each for each in stayed if not self.were_destroyed & set(map(uuid_of, each.devices))]
        self.were_destroyed = set(self.history.destroyed)
        require("a held GPU was reset", invariants.held_devices_changed(in_use, self.gpus, new, self.history))
        for found in (holders, []), (stayed, offers):
            require("both APIs have a GPU", invariants.given_through_both_apis(*found, self.parents))

    def withheld_now(self) -> Iterator[str]:
        return invariants.good_gpus_withheld(self.offers(), self.history, complete=True)

    def not_as_wanted(self, status: Json, wanted: Division | None) -> list[str]:
        """With the GPUs of the last check."""
        return list(invariants.not_as_wanted(self.offers(), self.gpus, status, wanted))
