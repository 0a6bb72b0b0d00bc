"""Each recording of a real machine in tests/recordings is a test, and a row in the table of tested GPUs."""

import collections
import pathlib

import pytest
from simnode import eventually
from simrecord import answers, read, record, replay, write

REPOSITORY = pathlib.Path(__file__).parents[2]
RECORDINGS = sorted(file for file in (REPOSITORY / "tests/recordings").iterdir() if file.name != "README.md")
NO_ROWS = "No GPU has been tested yet, so this table is empty."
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
    header, _, *rows = [line for line in section.splitlines() if line.startswith("|")]
    assert header == "| GPUs | driver | selftest | recording |"
    wanted = sorted(row(file) for file in files)
    assert sorted(rows) == wanted, "the table must have these rows:\n" + "\n".join(wanted)
    assert (NO_ROWS in section) == (not files)


def check_replay(node, file):
    """The plugin knows each GPU that answered. If the selftest has passed, pods get each GPU or MIG device."""
    lines = read(file)
    uuids = answers(lines, "nvmlDeviceGetUUID", 1)
    gpus = {uuids[handle] for handle in answers(lines, "nvmlDeviceGetName", 1)}
    assert gpus
    driver_root = replay(node, file)
    node.start_kubelet()
    # A real kernel log may have faults that a reset has repaired.
    plugin = node.start_plugin("--mig-strategy=mixed", driver_root=driver_root, config={"health": {"kernelLog": False}})
    eventually(lambda: gpus <= {gpu["uuid"] for gpu in plugin.status()["gpus"]}, "the plugin knows the GPUs")
    if lines[-1]["exitStatus"] != 0:
        return
    for resource in eventually(lambda: plugin.status()["resources"], "it offers them"):
        count = len(resource["devices"])
        node.wait_for(resource["name"], allocatable=count)
        assert set(node.allocate(count, resource["name"], pod=resource["name"])["devices"]) <= set(uuids.values())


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
