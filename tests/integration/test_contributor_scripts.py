"""What the scripts for tests, linters and CI decide. Stand-ins print the commands that would take long."""

import re
import shutil
import subprocess

import pytest
import yaml

from support import ROOT


@pytest.fixture
def clone(tmp_path):
    """It has no history, like a shallow clone."""
    for name in "tools", ".ci":
        shutil.copytree(ROOT / name, tmp_path / name)
    (tmp_path / "tests/integration").mkdir(parents=True)
    (tmp_path / "tests/integration/test_use.py").touch()
    for name in "Makefile", ".python-version", "tests/run-python.sh", "tests/arguments.sh", "tests/go-flags.sh":
        shutil.copy(ROOT / name, tmp_path / name)
    stand_in(tmp_path, "tests/setup-venv.sh", "tools/install-deps.sh", "tools/has-toolchain.sh", "tools/kubectl.sh")
    run(tmp_path, "git init -q")
    return tmp_path


def stand_in(clone, *names):
    for name in names:
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text('#!/bin/sh\necho "${0##*/}" "$@"\n')
        (clone / name).chmod(0o755)


def run(clone, command, status=0):
    done = subprocess.run(["bash", "-c", command], cwd=clone, env={"PATH": f"{clone}/bin:/usr/bin:/bin"},
                          capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize(("command", "passed"), [
    ("tests/run-python.sh ./tests/integration/test_use.py", "tests/integration/test_use.py"),
    ("tests/run-python.sh -x $PWD/tests/integration/test_use.py::a[b/c]", "-x tests/integration/test_use.py::a[b/c]"),
    ("cd tests/integration; ../run-python.sh test_use.py", "tests/integration/test_use.py"),
    ("cd tests; ./run-python.sh tests/integration/", "tests/integration"),
    ("tests/run-python.sh -k tools", "tests/integration tests/python -k tools"),
    ("tests/run-python.sh --ignore tests/integration", "tests/integration tests/python --ignore tests/integration"),
    ("tests/run-python.sh", "tests/integration tests/python")])
def test_only_the_named_tests_run(clone, command, passed):
    stand_in(clone, "tests/isolate.sh")
    assert re.search(r" -n \d+ (?:--dist\S+ )?(.*)", run(clone, command))[1] == passed


def test_format_covers_new_files_and_installs_no_linter(clone):
    stand_in(clone, "bin/clang-format-22")
    run(clone, "touch old.cc deleted.cc; git add *.cc; rm deleted.cc; touch new.h other.h; echo other.h >.gitignore")
    assert run(clone, "make -s format") == "clang-format-22 -i new.h old.cc\n"


def test_the_linters_need_no_history(clone):
    stand_in(clone, "bin/shellcheck", "bin/go", *(f"build/venv/bin/{name}" for name in ("pip", "ruff", "mypy")))
    said = run(clone, "touch old.py new.py; git add .; echo old.py >>tools/lint-exempt.txt; tools/lint-scripts.sh")
    assert re.search(r"ruff check .*new\.py", said) and "old.py" not in said


def test_the_last_release_is_built_from_the_history_unless_it_is_given(clone):
    stand_in(clone, "bin/make")
    make, last = "/usr/bin/make -s last-release", clone / "tests/integration/released/LAST"
    last.parent.mkdir()
    last.write_text("1234567\n")
    assert "git fetch --unshallow" in run(clone, make, status=2)
    assert run(clone, f"NDP_LAST_RELEASE=/old {make}") == ""
    run(clone, "for text in old new; do echo $text >file; git add file; "
               "git -c user.name=a -c user.email=a@example.com commit -qm $text; done")
    last.write_text(run(clone, "git rev-parse --short HEAD^"))
    assert run(clone, make).startswith("make -C build/last-release native-image")
    assert (clone / "build/last-release/file").read_text() == "old\n"


def test_the_parts_of_the_workflow_add_up_to_the_release_tests(clone):
    def stages(part):
        return set(re.findall(r"^== (\S+): make", run(clone, f".ci/release {part}"), re.MULTILINE))

    stand_in(clone, "bin/make", "bin/sleep", "tools/linked-libraries.sh", ".ci/count.py")
    (job,) = yaml.safe_load((ROOT / ".github/workflows/weekly.yml").read_text())["jobs"].values()
    shared = {"build", "go-programs"}
    in_parts = [stage for part in job["strategy"]["matrix"]["part"] for stage in stages(part) - shared]
    assert "vm-test" in in_parts and sorted(in_parts) == sorted(stages("") - shared)
    assert "expected any of: dra " in run(clone, ".ci/release gest", status=2)


def test_the_part_soak_builds_the_model_that_it_runs(clone):
    stand_in(clone, "bin/make", "tools/linked-libraries.sh", ".ci/count.py")
    (clone / "bin/make").write_text('#!/bin/sh\nexec /usr/bin/make --dry-run -o build/release/build.ninja "$@"\n')
    said = run(clone, ".ci/release soak")
    assert "build/release/bin/model_test" in said
    assert re.search(r"^cmake --build --preset release .*\bmodel_test\b", said, re.MULTILINE)


def test_the_workflow_has_the_targets_and_packages_of_ci_run(clone):
    def targets(commands):
        return {word for command in commands for word in re.sub(r"-o \S+|-k\b|\S+=\S*", "", command).split()}

    def packages(commands):
        return {word for words in re.findall(r"install-deps\.sh (.*)", commands) for word in words.split()}

    stand_in(clone, "bin/make", "bin/sleep", "tests/driver/unpack.sh", ".ci/count.py")
    said = run(clone, ".ci/run")
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]["make"]
    in_workflow = targets(command.removeprefix("make") for command in job["strategy"]["matrix"]["command"])
    prerequisites = {"build", "unit-build", "go-programs"}
    in_run = targets(re.findall(r"^== \S+: make (.*)", said, re.MULTILINE)) - prerequisites
    assert in_workflow == in_run | {"release-integration"}
    # The packages of dev include those of build.
    assert packages("\n".join(step.get("run", "") for step in job["steps"])) == packages(said) - {"build"}


@pytest.mark.parametrize(("after_demo", "options", "status", "error"), [
    ("true", "-O0", 0, ""), ("touch build/demo/a.o", "-O2", 0, ""), ("exit 2", "-O0", 2, ""),
    ("touch build/demo/a.o", "-O0", 1, "error: make test has recompiled a.o of the demo")])
def test_the_first_commands_compile_nothing_twice(clone, after_demo, options, status, error):
    stand_in(clone, "bin/make", "bin/ninja", "build/demo/bin/kubectl-ndp", "build/demo/bin/ndp-sim")
    shutil.copy(ROOT / "tests/first-commands.sh", clone / "tests")
    (clone / "bin/make").write_text(
        f"#!/bin/sh\ncase $1 in demo) touch -d yesterday build/demo/a.o build/demo/b.o ;; test) {after_demo} ;; esac\n")
    (clone / "bin/ninja").write_text(f"#!/bin/sh\necho c++ {options} -c a.cc\n")
    assert "".join(re.findall(r"error: .*", run(clone, "tests/first-commands.sh", status))) == error
