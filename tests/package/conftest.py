"""The files of `make dist`, and the integration tests' simulated node with the programs that are shipped."""

import os
import pathlib
import re
import shutil
import subprocess
import sys

import pytest

ROOT = pathlib.Path(__file__).parents[2]
DIST = ROOT / "build/dist"
HELM = ROOT / "build/chart/helm"
(VERSION,) = re.findall(r"project\(ndp VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())
ARCHITECTURES = ["amd64", "arm64"]
os.environ.setdefault("NDP_BIN_DIR", str(ROOT / "build/release/bin"))
sys.path.insert(0, str(ROOT / "tests/integration"))

from simnode import node, pytest_runtest_makereport  # noqa: E402

__all__ = ["node", "pytest_runtest_makereport"]


def output(*command, cwd=DIST, **options):
    return subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, text=True, check=True, **options).stdout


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
