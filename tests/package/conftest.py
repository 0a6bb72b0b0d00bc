"""The files of `make dist`, and the integration tests' simulated node with the programs that are shipped."""

import os
import shutil

import pytest

from support import ROOT
from support.shipped.dist import output

os.environ.setdefault("NDP_BIN_DIR", str(ROOT / "build/release/bin"))

from support.sim.node import node  # noqa: E402

__all__ = ["node"]


@pytest.fixture
def clone(tmp_path):
    """A copy of the project that a test may change. It has the compiled programs, so make needs `-o build`."""
    copy = tmp_path / "clone"
    output("git", "clone", "--quiet", "--no-checkout", ROOT, copy, cwd=ROOT)
    for name in output("git", "ls-files", "--cached", "--others", "--exclude-standard", cwd=ROOT).splitlines():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, copy / name)
    (copy / "build").mkdir()
    for name in ["release", "apt"]:
        (copy / "build" / name).symlink_to(ROOT / "build" / name)
    return copy
