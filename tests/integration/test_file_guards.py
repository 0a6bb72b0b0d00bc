"""Files of MIG layouts and fences have the guards of the configuration file, and `ndp config validate` reads them."""

import json
import pathlib
import re
import subprocess

import pytest
import yaml
from simnode import BIN, eventually

HEAD = "version: v1\nmig-configs:\n"
WHOLE = HEAD + "  whole: [{devices: all, mig-enabled: false}]\n"
FENCES = "fences:\n- {index: 0, reason: RMA}\n"
SHARED = "sharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: %s}]}}"


def mine(devices):
    return HEAD + f"  mine: [{{devices: all, mig-enabled: true, mig-devices: {{{devices}}}}}]\n"


def validate(directory, text, *args):
    file = directory / "checked"
    file.write_bytes(text if isinstance(text, bytes) else text.encode())
    command = [BIN / "ndp", "config", "validate", file, *args, f"--kubelet-socket={directory}/kubelet.sock"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout + done.stderr


def test_validate_reads_every_kind_of_file(tmp_path):
    many = {"version": "v1", "mig-configs": {
        f"node-{n}": [{"devices": [gpu], "mig-enabled": True, "mig-devices": {"1g.10gb": 4, "3g.40gb": 1}}
                      for gpu in range(8)] for n in range(200)}}
    for text, says in [(WHOLE, "MIG layouts"), (WHOLE.replace("\n", "\r\n").encode("utf-16"), "MIG layouts"),
                       (yaml.safe_dump(many), "MIG layouts"), (json.dumps(many, indent=2), "MIG layouts"),
                       (mine("1c.3g.40gb: 6, 1g.10gb: 1"), "MIG layouts"), (FENCES.encode("utf-8-sig"), "fences")]:
        assert validate(tmp_path, text) == (0, f"{tmp_path}/checked: valid {says}\n")
    for text, args, says in [
        (WHOLE.replace("enabled", "enable"), [], 'unknown key "mig-enable" in line 3'),
        (WHOLE.replace("]", ""), [], "end of sequence flow not found"),
        (WHOLE.replace("mig-configs", "mig-config"), ["--kind=mig-layouts"], 'unknown key "mig-config"'),
        (WHOLE.replace("mig-configs", "mig-config"), [], 'unknown key "mig-config"'),
        (mine("1g.10gb: 8"), [], "mig-configs.mine[0] (line 3): these devices need 8 slices"),
        (mine("1c.3g.40gb: 7"), [], "need 9 slices"),
        (mine("3c.4g.40gb: 1"), [], "no compute instance of 3 slices"),
        (FENCES.replace("index", "indx"), [], "line 2: indx"),
        (FENCES + "#" * (1 << 20), [], "at most 1 MiB"),
    ]:
        status, output = validate(tmp_path, text, *args)
        assert status == 1 and says in output, output


def test_validate_refuses_a_configuration_that_no_node_would_take(tmp_path):
    for name, text in ("broken", WHOLE.replace("enabled", "enable")), ("mixed", mine("1g.10gb: 1, 2g.20gb: 1")):
        (tmp_path / name).write_text(text)
    for text, says in [
        (f"mig: {{configFile: {tmp_path}/broken}}", "mig-enable"),
        (f"health: {{fencesFile: {tmp_path}/broken}}", "expected fences"),
        (f"{{mig: {{layout: mine, configFile: {tmp_path}/mixed}}, flags: {{migStrategy: single}}}}", "one kind"),
        ("{mig: {layout: all-balanced}, flags: {migStrategy: single}}", "one kind"),
        ("{mig: {layout: all-1g.10gb}, flags: {migStrategy: none}}", "offers no MIG devices"),
        (SHARED % 70_000, "use fewer replicas"),
        ("flags: {plugin: {enableResourceNaming: true}}\n" + SHARED % "40000, devices: [0, 1]", "use fewer replicas"),
    ]:
        status, output = validate(tmp_path, text)
        assert status == 1 and says in output, output
    for text in (SHARED % 60_000, "{mig: {layout: all-disabled}, flags: {migStrategy: none}}",
                 f"mig: {{layout: mine, configFile: {tmp_path}/mixed}}", f"health: {{fencesFile: {tmp_path}/none}}"):
        assert validate(tmp_path, text, "--strict")[0] == 0, text
    assert validate(tmp_path, f"mig: {{configFile: {tmp_path}/none}}")[0] == 0
    assert validate(tmp_path, f"mig: {{configFile: {tmp_path}/none}}", "--strict")[0] == 1


@pytest.mark.parametrize(("name", "size", "kind"), [
    ("config.yaml", 1 << 20, "config"), ("layouts.yaml", 2 << 20, "mig-layouts"), ("fences.yaml", 1 << 20, "fences")])
def test_a_file_past_a_limit_is_refused_with_little_memory(node, name, size, kind):
    node.up("a30")
    node.start_kubelet()
    (node.dir / "layouts.yaml").write_text(WHOLE)
    plugin = node.start_plugin(config={"mig": {"layout": "whole", "configFile": str(node.dir / "layouts.yaml")},
                                       "health": {"fencesFile": str(node.dir / "fences.yaml")}})
    node.wait_for(allocatable=4)
    # Just within the limits of values and text.
    values, each = {"config": (9_000, 200), "mig-layouts": (95_000, 40), "fences": (95_000, 40)}[kind]
    full = f"- &a {'a' * each}\n" + "- *a\n" * values
    # Two that follow each other have different messages.
    for start, again, says in [
        ("", "[", "punctuation marks"), ("", "- a\n", "0 values"), (full + "- ", "[", "punctuation marks"),
        ("", "- ", "nested more than"), ("[", "a #\n", "punctuation marks"),
        (full + "- [" + "a," * 45_000 + "]\n", "- a\n", "0 values"), (f"- &a {'a' * 1000}\n", "- *a\n", "MiB"),
        ("", "#" * (size + 1), "bytes"),
    ]:
        text = start + again * max(1, (size - len(start)) // len(again))
        (node.dir / "new").write_text(text)
        (node.dir / "new").rename(node.dir / name)
        eventually(lambda says=says: plugin.conditions(name, says), says, pause=0.1)
        status, output = validate(node.dir, text, f"--kind={kind}")
        assert status == 1 and says in output, output
    node.wait_for(allocatable=4)
    process = pathlib.Path(f"/proc/{plugin.process.pid}")
    # Sanitizers need much more.
    if not re.search(rb"__[at]san_init", (BIN / "ndp").read_bytes()):
        assert int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]) < 64 << 10
