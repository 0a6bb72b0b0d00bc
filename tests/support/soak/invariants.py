"""The invariants of a random round, as pure functions of what was seen. Each yields its violations.

The truth comes from the simulator, from nvidia-smi and from the steps of the plan, never from the plugin.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any, NamedTuple

from support.soak.holders import DEVICE_PLUGIN, DRA, Holder, Offer, uuid_of

Json = dict[str, Any]
# For each GPU the sorted profiles of its MIG devices; None if MIG is off.
Division = list[list[str] | None]


class Reset(NamedTuple):
    """One run of `nvidia-smi --gpu-reset`."""

    gpu: str
    worked: bool


@dataclasses.dataclass
class History:
    """What the steps have done to the node. GPUs are named by UUID."""

    # The devices of each GPU that no step has touched, with their resources.
    spared: dict[str, dict[str, str]] = dataclasses.field(default_factory=dict)
    # Devices that a step has destroyed, for example by a reboot, and that have not come back.
    destroyed: set[str] = dataclasses.field(default_factory=set)
    # GPUs on which a change has had a reason to fail: a fault that a reset does not end, or a killed instance.
    may_fail: set[str] = dataclasses.field(default_factory=set)
    # GPUs that were taken out, until every instance has noticed it. No program can know that at once.
    unnoticed: set[str] = dataclasses.field(default_factory=set)
    bad_layout: bool = False


def devices_of(gpu: Json) -> set[str]:
    """Those that a container can use. `gpu` is the simulator's."""
    return {mig["uuid"] for mig in gpu["mig"]} if gpu["migMode"] else {gpu["uuid"]}


def division_of(gpus: list[Json]) -> Division:
    return [sorted(mig["profile"] for mig in gpu["mig"]) if gpu["migMode"] else None for gpu in gpus]


def held_devices_changed(holders: list[Holder], gpus: list[Json], resets: list[Reset],
                         history: History) -> Iterator[str]:  # fmt: skip
    """1. No device that is held is changed. `resets` have run while these holders were there."""
    usable = set().union(*map(devices_of, gpus))
    were_reset = [gpu for gpu in gpus if any(reset.gpu == gpu["uuid"] for reset in resets)]
    was_reset = set().union(*map(devices_of, were_reset))
    for holder in holders:
        for device in map(uuid_of, holder.devices):
            if device not in usable and device not in history.destroyed:
                yield f"{holder.name} holds {device}, which was destroyed or divided"
            elif device in was_reset:
                yield f"{holder.name} held {device} when it was reset"


def good_gpus_withheld(offers: list[Offer], history: History, complete: bool = False) -> Iterator[str]:
    """2. Every offer has the GPUs that are good and need no change. So the first one after a boot has their layout.

    `complete`: these are all present offers, so a resource without one is missing.
    """
    for gpu, devices in history.spared.items():
        for device, resource in devices.items():
            own = [offer for offer in offers if offer.resource == resource]
            if any(device not in offer.healthy for offer in own) or (complete and not own):
                yield f"{device} was not offered as {resource}, although nothing has happened to {gpu}"


def not_as_wanted(offers: list[Offer], gpus: list[Json], status: Json, wanted: Division | None) -> Iterator[str]:
    """3. When the trouble has ended, the node reaches the wanted state. `wanted`: None without a layout."""
    if wanted is not None and division_of(gpus) != wanted:
        yield f"the GPUs have {division_of(gpus)}, not {wanted}"
    usable = set().union(*map(devices_of, gpus))
    offered = {uuid_of(device) for offer in offers for device in offer.healthy}
    if offered != usable:
        yield f"not offered: {sorted(usable - offered)}; offered, but not usable: {sorted(offered - usable)}"
    for condition in status["conditions"]:
        if condition["blocks"]:
            yield f"{condition['reason']} is left: {condition['message']}"


def false_layout_reports(status: Json, around: list[Division], gpus: list[Json], layouts: dict[str, Division],
                         history: History) -> Iterator[str]:  # fmt: skip
    """4. No report says that a layout has succeeded or failed unless it has.

    `around`: the GPUs just before and just after the status was read.
    """
    report = status.get("migLayout") or {}
    if report.get("state") == "success":
        wanted = layouts.get(report["name"])
        # The status says of such a GPU that it is not known yet.
        unknown = {each.get("gpu") for each in status["conditions"] if each["reason"] == "Maintenance"}
        known = [at for at, gpu in enumerate(gpus) if gpu["uuid"] not in unknown | history.unnoticed]
        if wanted is None or all(any(seen[at] != wanted[at] for at in known) for seen in around):
            yield f"the layout {report['name']} is a success, but the GPUs have {around[-1]}"
    if report.get("state") == "failed" and not history.bad_layout and not history.may_fail:
        yield f"the layout {report['name']} has failed without a cause"
    for each in status["conditions"]:
        if (each["reason"] == "MigLayoutRefused" and not history.bad_layout) or (
            each["reason"] in ("MigChangeFailed", "MigModePending") and each["gpu"] not in history.may_fail
        ):
            yield f"{each['reason']} without a cause: {each['message']}"


def false_reset_reports(status: Json, said_reset: set[str], resets: list[Reset], history: History) -> Iterator[str]:
    """4. The same for resets. `said_reset`: the GPUs that the plugin says it has reset. `resets`: all so far."""
    for gpu in said_reset - {reset.gpu for reset in resets if reset.worked}:
        yield f"{gpu} is said to be reset, but nvidia-smi has not reset it"
    for each in status["conditions"]:
        if each["reason"] != "ResetFailed" or each["gpu"] in history.may_fail:
            continue
        if all(reset.worked for reset in resets if reset.gpu == each["gpu"]):
            yield f"nothing has kept {each['gpu']} from its reset, but: {each['message']}"


def given_through_both_apis(holders: list[Holder], offers: list[Offer], parents: dict[str, str]) -> Iterator[str]:
    """5. No pod holds what a claim holds, or a part of it, and the kubelet is not offered it.

    `offers` have come while these holders were there. Slices may lag, because Prepare can still refuse.
    """
    given = {uuid_of(device): f"{each.name} holds" for each in holders if each.api == DEVICE_PLUGIN
             for device in each.devices}  # fmt: skip
    given |= {uuid_of(device): "the kubelet was offered" for each in offers if each.api == DEVICE_PLUGIN
              for device in each.healthy}  # fmt: skip
    for claim in (each for each in holders if each.api == DRA):
        for claimed in claim.devices:
            for device, how in given.items():
                if claimed in (device, parents.get(device)) or parents.get(claimed) == device:
                    yield f"{how} {device}, while {claim.name} has a claim for {claimed}"
