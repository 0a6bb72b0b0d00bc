"""Each recording of a real machine in tests/recordings is a test, and a row in the table of tested GPUs."""

import collections
import pathlib

import pytest

from support.sim.record import answers, read, record, write
from support.sim.replay import check_replay

REPOSITORY = pathlib.Path(__file__).parents[2]
RECORDINGS = sorted(file for file in (REPOSITORY / "tests/recordings").iterdir() if file.name != "README.md")
NO_ROWS = "No GPU has been tested yet."
HEADER = ["| GPUs | driver | selftest | recording |", "|---|---|---|---|"]
RESULTS = {0: "passed", 1: "failed", 3: "incomplete"}


def row(file):
    lines = read(file)
    assert lines[0]["hardware"], f"{file.name} was not recorded on a GPU"
    models = collections.Counter(answers(lines, "nvmlDeviceGetName", 1).values())
    gpus = ", ".join(f"{count} × {model}" for model, count in sorted(models.items()))
    driver = "".join(answers(lines, "nvmlSystemGetDriverVersion", 0).values())
    result = RESULTS.get(lines[-1]["exitStatus"], "did not end")
    return f"| {gpus} | {driver} | {result} | [{file.name}](../tests/recordings/{file.name}) |"


def check_table(page, files):
    section = page.partition("\n## Tested GPUs\n")[2].partition("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")]
    wanted = HEADER + sorted(row(file) for file in files) if files else []
    assert lines[:2] + sorted(lines[2:]) == wanted, "the table must have these rows:\n" + "\n".join(wanted)
    assert (NO_ROWS in section) == (not files)


def test_the_table_has_a_row_for_each_recording():
    check_table((REPOSITORY / "docs/selftest.md").read_text(), RECORDINGS)


if RECORDINGS:  # pytest would report an empty list as a skipped test

    @pytest.mark.parametrize("file", RECORDINGS, ids=lambda file: file.name)
    def test_the_plugin_works_on_the_recorded_machine(node, file):
        check_replay(node, file)


def test_these_checks_work_and_refuse_a_simulator(node):
    node.up("a30", "--gpus", "2")
    node.partition(1, "2g.12gb*2")
    driver = node.sim("status --json").partition('"driver":"')[2].partition('"')[0]
    file = record(node)
    check_replay(node, file)
    assert len(node.resources()) == 2

    table = "\n## Tested GPUs\n| GPUs | driver | selftest | recording |\n|---|---|---|---|\n"
    listed = table + f"| 2 × NVIDIA A30 | {driver} | passed | [{file.name}](../tests/recordings/{file.name}) |\n"
    with pytest.raises(AssertionError, match="not recorded on a GPU"):
        check_table(listed, [file])
    header, *rest = read(file)
    write(file, [header | {"hardware": True}, *rest])
    check_table(listed, [file])
    for page, files in [(table, [file]), (listed, []), (table, []), (listed + NO_ROWS, [file])]:
        with pytest.raises(AssertionError):
            check_table(page, files)
