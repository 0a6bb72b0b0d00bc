"""The simulated GPUs and their driver. Their true state never comes from ndp."""

from __future__ import annotations

import collections
import dataclasses
import json
import os
import shutil
import subprocess
import uuid
from collections.abc import Callable

from support.histories.plan import Json
from support.sim.node import BIN, Node
from support.sim.smi import Smi

# Where `Gpu::pci` is in the simulator's state, counted from `Gpu::uuid`. See sim/sim_state/state.h.
PCI_BEGIN, PCI_END = 144, 156


@dataclasses.dataclass(eq=False)
class Gpu:
    number: int  # in steps
    uuid: str
    sim: Json  # from `ndp-sim status`
    exclusive: bool = False
    faults: set[str] = dataclasses.field(default_factory=set)  # an XID, "drain", "lost" or "missing"
    fenced: bool = False  # also while that is in doubt
    fence_in_doubt: bool = False  # the last `fence` or `unfence` has failed, and may still have taken effect
    awaits_reset: bool = False  # after `ndp reset`
    resets: int = 0
    noticed: set[str] = dataclasses.field(default_factory=set)  # troubles for which ndp has withheld it
    stalls: bool = False
    has_stalled: bool = False
    keeps_default_mode: bool = False  # a claim with a regained pipe has held it during the present stall of any GPU
    suspect_until: float = 0  # ndp may withhold it until then, after a stall or an XID that needs no reset

    @property
    def layout(self) -> dict[str, int]:
        return dict(collections.Counter(each["profile"] for each in self.sim["mig"]))

    @property
    def troubles(self) -> set[str]:
        return self.faults | ({"fenced"} if self.fenced and not self.fence_in_doubt else set())

    def __str__(self) -> str:
        return f"GPU {self.number}"


class Machine:
    def __init__(self, node: Node, env: dict[str, str], counts: collections.Counter[str]) -> None:
        self.node, self.env, self.counts, self.smi = node, env, counts, Smi(node)
        status = json.loads(node.sim("status --json"))
        self.driver_version = status["driver"]
        self.gpus = [Gpu(each["gpu"], each["uuid"], each) for each in status["gpus"]]
        self.removed: list[Gpu] = []  # those that were replaced
        self.parents: dict[str, Gpu] = {}  # of each device that has ever existed
        self.places: dict[str, tuple[str, int, int]] = {}  # of each MIG device; its simulated IDs follow its position
        self.mode_offsets, self.last_state = self._find_compute_modes(), b""
        # What the last `read` has seen.
        self.were_reset: list[Gpu] = []
        self.changed_mode: list[Gpu] = []

    def slot_of(self, gpu: Gpu) -> int:
        return sum(other.sim["pci"] < gpu.sim["pci"] for other in self.gpus)

    def read(self) -> None:
        resets = [pci for pci, worked in self.smi.resets() if worked][sum(gpu.resets for gpu in self.gpus):]
        state = self._state()[: self.mode_offsets[-1] + 8192]  # without the counters of calls
        sims = [gpu.sim for gpu in self.gpus] if state == self.last_state else self.node.gpus()
        seen, self.last_state = {each["uuid"]: each for each in sims}, state
        self.were_reset, self.changed_mode = [], []
        for gpu in self.gpus:
            if gpu.sim["pci"] in resets:
                gpu.resets += resets.count(gpu.sim["pci"])
                gpu.faults &= {"lost", "missing"}
                gpu.stalls = gpu.awaits_reset = False
                self.were_reset.append(gpu)
            gpu.noticed &= gpu.troubles
            self.counts["mig_changes"] += gpu.sim["mig"] != seen[gpu.uuid]["mig"]
            gpu.sim = seen[gpu.uuid]
            self.parents |= {each["uuid"]: gpu for each in [gpu.sim, *gpu.sim["mig"]]}
            self.places |= {each["uuid"]: (each["profile"], each["gi"], each["ci"]) for each in gpu.sim["mig"]}
            if gpu.exclusive != (state[self.mode_offsets[gpu.sim["minor"]]] == 3):
                gpu.exclusive = not gpu.exclusive
                self.changed_mode.append(gpu)

    def kernel_log(self, text: str) -> None:
        subprocess.run([BIN / "ndp-sim", "log", "--dir", self.node.dir, "--message", text],
                       env=os.environ | self.env, check=True)

    def load_driver(self) -> None:
        self.kernel_log("NVRM: loading NVIDIA UNIX x86_64 Kernel Module")
        self.node.sim("driver back")

    def next_driver(self) -> str:
        major, minor, patch = self.driver_version.split(".")
        return f"{major}.{int(minor) + 1}.{patch}"

    def install_next_driver(self) -> None:
        self.counts["new_drivers"] += 1
        self.driver_version = self.next_driver()
        self.node.sim(f"driver upgrade --version {self.driver_version}")

    def rename_libraries(self, old: str, new: str) -> None:
        for path in list((self.node.root / "usr/lib").rglob("*.so*")):
            if path.is_symlink() and old in (target := os.readlink(path)):
                path.unlink()
                path.symlink_to(target.replace(old, new))
            elif old in path.name:
                shutil.copy(path, str(path).replace(old, new))
                path.unlink()

    def replace(self, old: Gpu) -> Gpu:
        def edit(state: bytearray) -> None:
            state[:] = state.replace(old.uuid.encode(), new.uuid.encode())

        new = self.gpus[old.number] = Gpu(old.number, f"GPU-{uuid.uuid5(uuid.NAMESPACE_OID, old.uuid)}", old.sim)
        new.resets, old.faults = old.resets, {"missing"}
        self.removed.append(old)
        self._edit_state([old], edit)
        self.parents[new.uuid] = new
        return new

    def successor_of(self, device: str) -> str:
        """The UUID of the device in the same place on the replacement of its GPU. Without one, its own UUID."""
        if (old := self.parents[device]) not in self.removed:
            return device
        new = self.gpus[old.number]
        if device == old.uuid:
            return new.uuid
        same = (each["uuid"] for each in new.sim["mig"] if self.places[each["uuid"]] == self.places[device])
        return next(same, device)

    def swap_addresses(self) -> None:
        """The two swapped GPUs get their addresses and indices back, so only their minor numbers have changed."""
        def edit(state: bytearray) -> None:
            starts = [state.index(gpu.uuid.encode()) for gpu in self.gpus[:2]]
            a, b = (slice(at + PCI_BEGIN, at + PCI_END) for at in starts)
            state[a], state[b] = state[b], state[a]

        def addresses() -> list[str]:
            by_uuid = {each["uuid"]: each["pci"] for each in self.node.gpus()}
            return [by_uuid[gpu.uuid] for gpu in self.gpus[:2]]

        before = addresses()
        self._edit_state(self.gpus[:2], edit)
        assert addresses() == before[::-1], "PCI_BEGIN and PCI_END no longer match the simulator"

    def _edit_state(self, gpus: list[Gpu], edit: Callable[[bytearray], None]) -> None:
        """Of GPUs for which ndp-sim has no command. It writes their files again when they return."""
        for gpu in gpus:
            self.node.sim(f"gpu --gpu {gpu.sim['minor']} --remove")
        edit(state := bytearray(self._state()))
        with (self.node.root / ".ndp-sim/state").open("r+b") as file:
            file.write(state)
        self.add(gpus)

    def add(self, gpus: list[Gpu]) -> None:
        """Restores removed GPUs. As with NVML, the indices follow the PCI addresses, and not the minor numbers."""
        for gpu in gpus:
            self.node.sim(f"gpu --gpu {gpu.sim['minor']} --add")
        by_address = sorted(self.node.gpus(), key=lambda each: each["pci"])
        self.node.sim("gpu --order " + ",".join(each["uuid"] for each in by_address))

    def _state(self) -> bytes:
        return (self.node.root / ".ndp-sim/state").read_bytes()

    def _find_compute_modes(self) -> list[int]:
        """In the simulator's state. `ndp-sim status` lacks them, and one more NVML client would make resets fail."""
        self.node.sim("set --compute-mode exclusive")
        exclusive = self._state()
        self.node.sim("set --compute-mode default")
        offsets = [at for at, pair in enumerate(zip(exclusive, self._state(), strict=True)) if pair == (3, 0)]
        assert len(offsets) == len(self.gpus)
        return offsets
