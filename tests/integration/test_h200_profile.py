"""The simulator's profile `h200` against the recording of the machine that it imitates."""

import os
import re

import yaml

from support import ROOT
from support.sim.record import read, record

REAL = read(ROOT / "tests/recordings/h200-580.178.04.jsonl")
PROFILE = yaml.safe_load((ROOT / "sim/profiles/h200.yaml").read_text())
# Of these, only the status is compared.
CHANGING = {"nvmlDeviceGetUUID", "nvmlDeviceGetPowerUsage"}
# The simulator accepts any number of a MIG profile, and driver 580 only those that it knows.
UNKNOWN_PROFILE = ("nvmlDeviceGetGpuInstanceProfileInfo", "#", "17", "")


def first_answers(lines):
    """The status and the outputs of each call, without handles and the times of fields."""
    found = {}
    for line in lines:
        if "status" not in line or "EventSetWait" in line["call"]:
            continue
        inputs, outputs = ([re.sub(r"^#\w+", "#", each) for each in line[key]] for key in ("in", "out"))
        if line["call"] == "nvmlDeviceGetFieldValues":
            # The fields 74 to 79 are counters of time.
            outputs = [field[:16] + field[48:64 if 74 <= int(field[:2], 16) <= 79 else None]
                       for field in outputs[2].split()]
        found.setdefault((line["call"], *inputs), (line["status"], None if line["call"] in CHANGING else outputs))
    return found


def files(lines, pattern):
    """The kind of each file that ndp has looked at, and what it has read of the file."""
    found = {}
    for line in lines:
        if re.fullmatch(pattern, line.get("path", "")):
            text = line.get("text", "")
            if line["is"] == "link":
                text = os.path.normpath(os.path.join(os.path.dirname(line["path"]), text))
            found[line["path"]] = line["is"], "" if line["is"] == "device" else text
    return found


def cached(lines):
    """The driver's libraries in the loader's cache."""
    paths = files(lines, "/etc/ld.so.cache")["/etc/ld.so.cache"][1].split()
    return {path for path in paths if path.startswith(("/usr/local/nvidia/", "/lib/lib"))}


def test_the_profile_has_the_answers_and_the_files_of_the_recording(node):
    node.up("h200")
    # ndp searches the PATH for the driver's programs, and that of the recorded machine had this directory.
    simulated = read(record(node, env={"PATH": f"/usr/local/nvidia/bin:{os.environ['PATH']}"}))

    real, ours = first_answers(REAL), first_answers(simulated)
    del real[UNKNOWN_PROFILE]
    assert len(real) > 100
    assert {call: ours.get(call) for call in real} == real

    for pattern in [r"/usr/local/nvidia(/.*)?", r"/usr/lib/lib.*", r"/usr/share/.*\.json", r"/(bin|lib)",
                    r"/usr/bin/nvidia.*", r"/dev/(nvidia|dri|char).*", r"/sys/module/firmware_class/.*"]:
        assert files(simulated, pattern) == files(REAL, pattern) != {}, pattern
    assert cached(simulated) == cached(REAL)
    for name in "class", "device", "numa_node", "(current|max)_link_(speed|width)":
        real_files, our_files = (files(lines, f"/sys/.*/0000:00:06.0/{name}") for lines in (REAL, simulated))
        assert sorted(our_files.values()) == sorted(real_files.values()) != []
    # A recording has no trace of these.
    assert list((node.root / "usr/local/nvidia/dev").iterdir()) == []
    assert "NvLinkDisable: 1" in (node.root / "proc/driver/nvidia/params").read_text()


def test_the_durations_in_the_profile_are_those_of_the_recording():
    durations = PROFILE["callMicroseconds"].copy()
    assert durations.pop("nvmlInit_v2") == durations["nvmlInitWithFlags"]
    for function, micros in durations.items():
        recorded = [line["us"] for line in REAL if line.get("call") == function]
        assert min(recorded) * 0.8 <= micros <= max(recorded) * 1.2, function


def test_the_gpus_of_a_dgx_have_the_same_figures():
    guest, board = PROFILE["gpus"][0], yaml.safe_load((ROOT / "sim/profiles/dgx-h200.yaml").read_text())["gpus"][0]
    differing = {key for key in guest | board if guest.get(key) != board.get(key)}
    assert differing == {"pci", "numa", "subsystemId", "passedThrough", "eventTypes"}
