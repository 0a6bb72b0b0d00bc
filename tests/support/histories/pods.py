"""What the tester knows of each GPU pod and its devices."""

from __future__ import annotations

import concurrent.futures
import dataclasses
import enum
import pathlib
import socket
from typing import Any, NamedTuple

from support.histories.plan import Json
from support.sim.node import Plugin


class Pipe(enum.IntEnum):
    """The state of a share's MPS pipe. Only a claim can lose its pipe, and a reboot resets this state."""

    NONE, KEPT, LOST, REGAINED = range(4)


class Device(NamedTuple):
    resource: str
    id: str  # UUID or UUID::REPLICA
    name: str = ""  # only with DRA
    healthy: bool = True
    evicts: bool = False
    memory: str = ""  # its capacity, if claims can have parts of it
    part: bool = False  # a claim has a part of that

    @property
    def uuid(self) -> str:
        return self.id.partition("::")[0]

    @property
    def shared(self) -> bool:
        return "::" in self.id


@dataclasses.dataclass(eq=False)
class Pod:
    name: str  # also its UID, and that of its claim
    devices: list[Device]
    busy: bool  # whether it uses CUDA now
    answer: Json | None = None  # what the kubelet keeps for its containers; None unless it runs
    has_run: bool = False
    pipe: pathlib.Path | None = None  # of MPS, when its container last started
    given_pipe: Pipe | None = None  # None until it runs with a share
    may_lose_pipe: bool = False  # in this boot, its daemon was told to leave while it had no CUDA process
    rebooted: bool = False
    met_rollout: bool = False  # ndp's pod was replaced, and its MIG layout is not restored yet
    missed_driver: bool = False  # the driver was absent, and its MIG layout is not restored yet
    blocked_at: float = 0  # when it last had a GPU that may be Unhealthy without a fault
    ending: bool = False
    doomed_at: float = 0  # when it last had a GPU that evicts it
    refusal: str = ""
    call: concurrent.futures.Future[Any] | None = None
    mps_client: socket.socket | None = None
    layouts: list[dict[str, int]] = dataclasses.field(default_factory=list)  # of its GPUs, when it last ran
    limits: set[str] = dataclasses.field(default_factory=set)  # see limits.py
    containers: dict[str, int] = dataclasses.field(default_factory=dict)  # how many devices each has
    members: list[str] = dataclasses.field(default_factory=list)  # more than itself if pods share the claim
    joining: list[str] = dataclasses.field(default_factory=list)
    had_members: dict[tuple[str, ...], float] = dataclasses.field(default_factory=dict)  # and until when
    replaced: list[str] = dataclasses.field(default_factory=list)  # earlier members, which the status may still name
    replaced_at: float = 0
    stays: bool = False  # after its end, as the pod of a Job
    forced_until: float = 0  # it is deleted by force, and runs until then
    known_to: set[Plugin] = dataclasses.field(default_factory=set)  # the instances that ran before its deletion
    forgotten: bool = False  # it is deleted by force, and the manual no longer protects it
    given: Json = dataclasses.field(default_factory=dict)  # the state of the node when it was created

    @property
    def got_mps(self) -> bool:
        return self.pipe is not None

    @property
    def has_claim(self) -> bool:
        return bool(self.devices[0].name)

    def leave_mps(self) -> None:
        if self.mps_client:
            self.mps_client.close()
        self.mps_client = None
