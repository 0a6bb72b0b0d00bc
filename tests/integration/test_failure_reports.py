"""What a run of the tests leaves for its reader: the summary of CI, and the logs of a failure."""

import shutil
import subprocess
import sys

import pytest

from support import ROOT

RAN = "[==========] 5 tests from 2 test suites ran. (3 ms total)\n"
GOOD = f"{RAN}[  PASSED  ] 4 tests.\n[  SKIPPED ] 1 test.\n"
BAD = f"[  FAILED  ] Loop.Stops (0 ms)\n{RAN}[  PASSED  ] 4 tests.\n"
FAILING_TEST = """
import pytest
from support.containers.node import RealNode

@pytest.fixture
def pod(tmp_path):
    RealNode(tmp_path, "").files = tmp_path
    log = tmp_path / "var/log/pods/0.log"
    log.parent.mkdir(parents=True)
    log.write_text("the cause")
    yield
    log.unlink()

def test_fails(pod):
    assert False

def test_passes(pod):
    pass
"""


@pytest.mark.parametrize("log,summary", [
    (GOOD + GOOD, "8 passed, 0 failed, 2 skipped"), (GOOD + BAD, "8 passed, 1 failed, 1 skipped"),
    (GOOD + "3 passed, 4 skipped in 1.0s\n", "7 passed, 0 failed, 5 skipped"),
    (BAD + "20 passed, 1 failed, 2 skipped in 9s\n", "20 passed, 1 failed, 2 skipped"),
    ("6 skipped in 0.1s\n--- PASS: TestA (0s)\n--- SKIP: TestB (0s)\n", "1 passed, 0 failed, 7 skipped")],
    ids=["good", "bad", "mixed", "summed", "skipped"])
def test_the_summary_counts_each_unit_test_once(tmp_path, log, summary):
    (tmp_path / "tsan.log").write_text(log)
    done = subprocess.run([sys.executable, ROOT / ".ci/count.py", tmp_path], capture_output=True, text=True)
    assert done.stdout.splitlines()[0] == f"tsan: {summary}"
    assert done.stdout.splitlines()[-1] == summary


def test_the_logs_of_a_failure_outlast_its_pods_and_the_next_run(tmp_path):
    shutil.copytree(ROOT / "tests/support", tmp_path / "tests/support", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ["pytest.ini", "tests/conftest.py"]:
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / "tests/test_it.py").write_text(FAILING_TEST)
    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path}/tmp", "tests/test_it.py"]
    said = "".join(subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout for _ in range(2))
    kept = list((tmp_path / "build/failed").iterdir())
    assert [(folder / "e2e/pods/0.log").read_text() for folder in kept] == ["the cause"] * 2
    assert all(str(folder) in said for folder in kept)


@pytest.mark.parametrize(("env", "summary"), [
    ({}, "2 skipped"), ({"NDP_LAST_RELEASE": "/old"}, "1 passed, 1 skipped"),
    ({"NDP_TEST_NO_SKIPS": "1"}, "1 failed, 1 error")])
def test_a_skip_can_be_forbidden(tmp_path, env, summary):
    shutil.copy(ROOT / "tests/conftest.py", tmp_path)
    (tmp_path / "test_it.py").write_text(
        "import pytest\n@pytest.mark.last_release\ndef test_old(): pass\ndef test_other(): pytest.skip()\n")
    done = subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, text=True,
                          env=env | {"PYTHONPATH": str(ROOT / "tests")})
    assert done.stdout.splitlines()[-1].startswith(f"{summary} in "), done.stdout
