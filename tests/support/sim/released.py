"""The files that released versions have stored, and the machine on which they did."""

import json

from support import ROOT
from support.sim.memory_limits import HOOKS_1_20_1, install

BOOT_ID = "11111111-2222-3333-4444-555555555555"  # in the samples
SHARES = {"flags": {"migStrategy": "mixed"}, "dra": {"memoryShares": True, "adminAccess": True}}
# What the scheduler has given to each claim.
ALLOCATED = {
    "whole": {"device": "gpu-0"},
    "share": {"device": "gpu-1", "shareID": "id", "consumedCapacity": {"memory": "10Gi"}},
    "mig": {"device": "gpu-2-mig-3g40gb-9-0"},
    "monitor": {"device": "gpu-0", "adminAccess": True},
}
RELEASED = ROOT / "tests/integration/released"
LAST = RELEASED / (RELEASED / "LAST").read_text().strip()


def released(kind: str) -> set[str]:
    """The names of this kind that the last release offers."""
    lines = (line.split(" ", 1) for line in (RELEASED / "names.txt").read_text().splitlines())
    names = {name for each, name in lines if each == kind}
    assert names
    return names


def samples(name: str) -> dict[str, str]:
    """The text of this sample, for each release that has it."""
    found = {file.parent.name: file.read_text() for file in sorted(RELEASED.glob(f"*/{name}"))}
    assert LAST.name in found
    return found


def boot_id(node):
    return (node.root / "proc/sys/kernel/random/boot_id").read_text().strip()


def machine_for_claims(node):
    """Four GPUs that can enforce limits of memory. The third has a MIG device."""
    node.up("dgx-h100", "--gpus", "4")
    node.sim("driver upgrade", "--version", "615.20.01")
    node.partition(2, "3g.40gb")
    install(node, "usr/bin/nvidia-ctk", HOOKS_1_20_1)
    install(node, "bin/sh")


def stored_health(node, release):
    """The file of that release, as if it were from this boot and this load of the driver."""
    module = (node.root / "sys/module/nvidia").stat()
    return json.loads((RELEASED / release / "ndp-health").read_text()) | {
        "boot": (node.root / "proc/sys/kernel/random/boot_id").read_text().strip(),
        "module": f"{module.st_dev}:{module.st_ino}"}


def replace(file, text):
    file.with_suffix(".new").write_text(text)
    file.with_suffix(".new").rename(file)
