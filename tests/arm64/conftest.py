"""The integration tests' simulated node, with the programs for arm64 under qemu."""

import os

from support import ROOT
from support.shipped.arm64 import PROGRAMS, QEMU

starters = ROOT / "build/arm64/qemu"
starters.mkdir(exist_ok=True)
for name in ["ndp", "ndp-sim"]:
    (starters / name).write_text(f'#!/bin/sh\nexec {" ".join(QEMU)} {PROGRAMS / name} "$@"\n')
    (starters / name).chmod(0o755)
os.environ["NDP_BIN_DIR"] = str(starters)

from support.sim.node import node  # noqa: E402

__all__ = ["node"]
