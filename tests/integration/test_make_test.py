"""What `make test` prints, and how CI divides it between an ordinary user and root. Stand-ins replace slow steps."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from support import ROOT
from support.privileges import needs_root
from support.sim.node import LIMIT_S

ENV = {"PATH": "/usr/bin:/bin"}
INTEGRATION = "echo '5 passed, 2 skipped, 1 warning in 70.12s (0:01:10)'"
UNIT = "echo 3 passed, 0 failed, 1 skipped in 9s"
SAMPLE = """
import pytest
from support import privileges

@pytest.fixture
def user():
    return privileges.is_root()

def test_plain(): pass
@pytest.mark.skipif(True, reason="any")
def test_marked(): pass
def test_skips(): pytest.skip()
@pytest.mark.parametrize("text", ["a b::[c]"])
def test_branches(user, text): pass
def test_plain_again(): pass
"""


@pytest.fixture
def clone(tmp_path):
    clone = tmp_path / "closed/clone"
    for name in "tools", ".ci":
        shutil.copytree(ROOT / name, clone / name)
    (clone / "tests").mkdir()
    for name in ("Makefile", ".gitignore", ".python-version", "tests/run-all.sh", "tests/run-unit.sh",
                 "tests/conftest.py"):
        shutil.copy(ROOT / name, clone / name)
    for name in "tools/configure.sh", "tools/build.sh", "tests/isolate.sh":
        script(clone / name, "")
    return clone


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/bash\n{text}\n")
    path.chmod(0o755)


def run(clone, *command, **env):
    return subprocess.run(command, cwd=clone, env=ENV | env, capture_output=True, text=True, timeout=LIMIT_S)


@pytest.mark.parametrize(("build", "integration", "unit", "counts"), [
    ("", INTEGRATION, UNIT, (8, 0, 3)),
    ("", "echo 9 passed in 1s; echo 1 failed, 4 passed, 2 errors in 3.00s; exit 1", UNIT, (7, 3, 1)),
    ("", INTEGRATION, f"{UNIT}; exit 1", (8, 1, 3)),
    ('[[ $* == *--target* ]]', INTEGRATION, UNIT, (5, 1, 2)),
    ("exit 1", INTEGRATION, UNIT, (0, 1, 0))], ids=["good", "failures", "crash", "unit build", "build"])
def test_the_last_line_has_all_counts(clone, build, integration, unit, counts):
    for name, text in ("tools/build.sh", build), ("tests/run-python.sh", integration), ("tests/run-unit.sh", unit):
        script(clone / name, text)
    done = run(clone, "make", "test")
    assert done.stdout.splitlines()[-1] == "{} passed, {} failed, {} skipped".format(*counts)
    assert bool(done.returncode) == bool(counts[1])
    if not done.returncode:
        (clone / "user-test.log").write_text(done.stdout)
        total = run(clone, sys.executable, ".ci/count.py", ".").stdout.splitlines()[-1]
        assert total == "8 passed, 0 failed, 3 skipped"


@pytest.mark.long
@pytest.mark.parametrize(("waits_in", "step"), [
    ("tests/run-python.sh", "running the integration tests"), ("tools/build.sh", "compiling the unit tests")])
def test_a_silent_step_is_reported(clone, waits_in, step):
    os.mkfifo(clone / "go-on")
    script(clone / "tests/run-python.sh", INTEGRATION)
    script(clone / "tests/run-unit.sh", UNIT)
    script(clone / waits_in, f"[[ $* == *--target* || ! -p go-on ]] || {{ read -rt {LIMIT_S} <>go-on; rm go-on; }}")
    with subprocess.Popen(["make", "test"], cwd=clone, env=ENV, stdout=subprocess.PIPE, text=True) as make:
        assert any(line.startswith(f"make test: still {step} after ") for line in make.stdout)
        with (clone / "go-on").open("r+b", buffering=0) as fifo:
            fifo.write(b"\n")
            assert make.wait(LIMIT_S) == 0


def pytest_in(clone, *args, **env):
    return run(clone, sys.executable, "-m", "pytest", "-q", "--rootdir=.", *args, PYTHONPATH=str(ROOT / "tests"), **env)


def test_the_tests_that_skip_or_branch_are_listed_for_root(clone):
    (clone / "tests/test_it.py").write_text(SAMPLE)
    (clone / "tests/test_whole.py").write_text("import pytest\npytest.skip(allow_module_level=True)\n")
    pytest_in(clone, NDP_TEST_LIST_FOR_ROOT="list")
    listed = {f"tests/test_it.py::test_{name}" for name in ("marked", "skips", "branches[a b::[c]]")}
    assert set((clone / "list").read_text().splitlines()) == listed | {"tests/test_whole.py"}


def test_a_module_may_not_branch_when_it_is_imported(clone):
    (clone / "tests/test_it.py").write_text(SAMPLE + "privileges.can_mount()\n")
    done = pytest_in(clone)
    assert done.returncode != 0 and "branches on privileges when it is imported" in done.stderr


def test_no_test_branches_on_privileges_unnoticed():
    patterns = ("tests/integration/*.py", "tests/python/*.py", "tests/support/*.py", "tests/support/sim/*.py",
                "tests/support/api/*.py", "src/**/*_test.cc", "sim/**/*_test.cc", "testing/**/*.h", "testing/**/*.cc")
    exempt = {"privileges.py", "test_make_test.py"}
    found = [f"{file.relative_to(ROOT)}: {line.strip()}" for pattern in patterns for file in ROOT.glob(pattern)
             if file.name not in exempt for line in file.read_text().splitlines()
             if re.search(r"\bget(e|res)?uid\b|PermissionError", line) and not re.search("skipif|GTEST_SKIP", line)]
    assert found == [], "use support.privileges, or skip the test in the same line, so that root reruns it in CI"


def test_root_reruns_only_the_skipped_unit_tests(clone):
    script(clone / "tests/isolate.sh", 'exec "$@"')
    script(clone / "bin/ninja", "echo bin/a_test: link; echo bin/b_test: link")
    for name, results in ("a", ["skipped", "completed", "skipped"]), ("b", ["completed"]):
        cases = "".join(f'<testcase name="T{i}" status="run" result="{result}" time="0" classname="Suite">\n'
                        for i, result in enumerate(results))
        script(clone / f"build/dev/bin/{name}_test", f"echo '{cases}' >${{2#*xml:}}; echo {name} $3 >>../../calls")
    path = f"{clone}/bin:{ENV['PATH']}"
    assert run(clone, "tests/run-unit.sh", PATH=path).returncode == 0
    (clone / "calls").unlink()
    assert run(clone, "tests/run-unit.sh", "--skipped", PATH=path).returncode == 0
    assert (clone / "calls").read_text() == "a --gtest_filter=Suite.T0:Suite.T2\n"


def test_root_fails_without_a_list(clone):
    done = run(clone, "make", "root-test")
    assert done.returncode != 0 and "Run make user-test first" in done.stderr


@needs_root
@pytest.mark.parametrize("change", ["true", "echo >>Makefile", "rm Makefile"])
def test_the_user_sees_the_same_clone_below_a_closed_directory(clone, tmp_path, change):
    def outside_the_build():
        return {path: (path.stat().st_uid, path.stat().st_mode) for path in [tmp_path, *tmp_path.rglob("*")]
                if clone / "build" not in path.parents}

    look = "pwd -P; git describe --always --dirty --abbrev=10; stat -c %y tests/run-all.sh new build/dev/object"
    script(clone / "build/dev/object", "")
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm first"
    of_root = run(clone, "bash", "-ec", f"{commit}; touch new; {change}; {look}")
    for directory in clone.parent, clone:
        directory.chmod(0o700)
    before = outside_the_build()
    done = run(clone, ".ci/as-user.sh", "bash", "-ec", f"{look}; id -u >build/dev/object; touch other ~/own")
    assert (done.returncode, done.stdout, done.stderr) == (0, of_root.stdout, "")
    assert (clone / "build/dev/object").read_text() == "65534\n"
    assert outside_the_build() == before
