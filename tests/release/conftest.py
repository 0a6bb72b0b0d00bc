"""The integration tests' simulated node, with the programs that are shipped."""

import os
import pathlib

ROOT = pathlib.Path(__file__).parents[2]
os.environ.setdefault("NDP_BIN_DIR", str(ROOT / "build/release/bin"))

from support.sim.node import node  # noqa: E402

__all__ = ["node"]
