#!/usr/bin/env python3
"""Adds up the tests of all kinds from the logs of the stages and prints the closing lines.

Usage: count.py LOG_FOLDER [FAILED_STAGE...]; exit 1 if anything failed or nothing ran.
"""

import pathlib
import re
import sys

# pytest: "3 failed, 12 passed in 4.0s", and tests/run-unit.sh prints the same format; go test -v: "--- PASS: TestName".
PYTEST = re.compile(r"^(?:=+ )?\d+ (?:passed|failed|error|skipped).*\bin [\d.]+s.*$", re.MULTILINE)
GO = re.compile(r"^\s*--- (PASS|FAIL|SKIP): ", re.MULTILINE)
# The closing lines of a GoogleTest program. With --gtest_brief, they do not count the failed tests.
GTEST = re.compile(r"^\[=+\] (\d+) tests? from .* ran\..*\n\[  PASSED  \] (\d+) .*(?:\n\[  SKIPPED \] (\d+) )?",
                   re.MULTILINE)
# The names of failed tests, from pytest, GoogleTest and go test.
FAILED = re.compile(r"^(?:(?:FAILED|ERROR) (\S+\.py\S*)|\[  FAILED  \] (\w+\.[\w/]+)|\s*--- FAIL: (\S+))", re.MULTILINE)


def count(text: str) -> tuple[int, int, int]:
    passed = failed = skipped = 0
    for line in PYTEST.findall(text):
        for number, word in re.findall(r"(\d+) (passed|failed|error|skipped)", line):
            if word == "passed":
                passed += int(number)
            elif word == "skipped":
                skipped += int(number)
            else:
                failed += int(number)
    # After a failure, they can be the output of a program that is counted already.
    if not failed:
        for ran, good, omitted in GTEST.findall(text):
            passed += int(good)
            failed += int(ran) - int(good) - int(omitted or 0)
            skipped += int(omitted or 0)
    for verdict in GO.findall(text):
        passed += verdict == "PASS"
        failed += verdict == "FAIL"
        skipped += verdict == "SKIP"
    return passed, failed, skipped


def failures(text: str) -> set[str]:
    return {"".join(names) for names in FAILED.findall(text)}


def main() -> int:
    folder, stages = pathlib.Path(sys.argv[1]), sys.argv[2:]
    passed = failed = skipped = 0
    for log in sorted(folder.glob("*.log")):
        text = log.read_text(errors="replace")
        good, bad, omitted = count(text)
        print(f"{log.stem}: {good} passed, {bad} failed, {omitted} skipped")
        passed += good
        failed += bad
        skipped += omitted
        for name in sorted(failures(text)):
            print(f"  failed: {name}")
    if stages:
        print("stages that failed: " + ", ".join(stages))
    failed += 0 if failed else len(stages)
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
