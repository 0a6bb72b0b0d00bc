"""A test fails if one of our programs crashes in it, also if the test itself does not look."""

import os
import re
import subprocess
import sys

import pytest

from support import ROOT, endings

# A script with the program's name stands for it.
TESTS = '''
import os, signal, subprocess

def start(script, **how):
    return subprocess.Popen(["./ndp", script], stdout=subprocess.PIPE, **how)

def sleeper(**how):
    process = start("echo; exec sleep 600", **how)
    process.stdout.readline()
    return process

def test_good_refusal():
    assert subprocess.run(["./ndp", "exit 1"]).returncode

def test_good_kill():
    with sleeper() as process:
        process.kill()

def test_good_signal_to_the_group():
    with sleeper(start_new_session=True) as process:
        os.killpg(process.pid, signal.SIGINT)

def test_good_other_program():
    subprocess.run(["sh", "-c", "kill -SEGV $$"])

def test_bad_refusal():
    assert subprocess.run(["./ndp", "kill -SEGV $$"]).returncode

def test_bad_abort_that_nobody_waits_for():
    process = sleeper()
    os.kill(process.pid, signal.SIGABRT)
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

def test_bad_signal_that_the_test_did_not_send():
    start("kill -PIPE $$").wait()

def test_bad_behind_a_shell():
    subprocess.run("./ndp 'kill -ABRT $$'; exit $?", shell=True)

def test_bad_sanitizer_with_own_variables():
    start("status=${UBSAN_OPTIONS#*exitcode=}; exit ${status%%:*}", env={}).wait()
'''


def test_only_crashes_fail(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "ndp").write_text('#!/bin/sh\nulimit -c 0\neval "$1"\n')
    (tmp_path / "ndp").chmod(0o755)
    done = subprocess.run([sys.executable, "-B", "-m", "pytest", "-v", "-p", "conftest"], cwd=tmp_path, text=True,
                          env=os.environ | {"PYTHONPATH": str(ROOT / "tests")}, capture_output=True, check=False)
    assert dict(re.findall(r"::(test_\w+) (PASSED|FAILED|ERROR)", done.stdout)) == {
        name: "PASSED" if name.startswith("test_good") else "FAILED" for name in re.findall(r"test_\w+", TESTS)}
    assert "ended by SIGSEGV: ./ndp" in done.stdout


@pytest.mark.parametrize("line", ["==7==ERROR: AddressSanitizer: heap-use-after-free on address 0x6",
                                  "==7==ERROR: LeakSanitizer: detected memory leaks",
                                  "src/a.cc:3:9: runtime error: signed integer overflow"])
def test_a_report_in_a_log_fails(line):
    endings.assert_no_report("selector #0: CEL runtime error: no such key")
    with pytest.raises(AssertionError):
        endings.assert_no_report(f"started\n{line}\n")
