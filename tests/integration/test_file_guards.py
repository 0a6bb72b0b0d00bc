"""Files of MIG layouts and fences have the guards of the configuration file, and `ndp config validate` reads them."""

import json
import pathlib
import re
import subprocess

import pytest
import yaml

from support.sim.node import BIN, eventually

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
                       (mine("1c.3g.40gb: 6, 1g.10gb: 1"), "MIG layouts"), (FENCES.encode("utf-8-sig"), "fences"),
                       (json.dumps({"fences": [{"index": 0, "reason": "\U0001f525"}]}), "fences"),
                       ("- index: 0", "fences")]:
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
        (json.dumps({"fences": [{"indx": "\U0001f525\\ud83d\\udd25"}]}), [], "indx '\U0001f525\\ud83d\\udd25'"),
        ('{"fences": [', [], "config: /"),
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
        ("{mig: {layout: all-1g.10gb}, flags: {migStrategy: none}}", "advertises no MIG devices"),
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


def test_a_profile_of_the_simulator_has_limits_too(node):
    file = node.dir / "mine.yaml"
    for text, says in ("", "the file is empty"), ("#" * (2 << 20), "at most 1 MiB"), ("[" * (1 << 20), "punctuation"):
        file.write_text(text)
        assert says in node.sim("up", "--profile", str(file), ok=False)


def test_on_a_node_layouts_are_compared_with_its_gpus(node):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "3g.40gb*2")
    node.start_kubelet()
    used, new = node.dir / "layouts.yaml", node.dir / "new.yaml"
    used.write_text(mine("3g.40gb: 2"))
    flags = {"migStrategy": "single"}
    plugin = node.start_plugin(config={"flags": flags, "mig": {"layout": "mine", "configFile": str(used)}})
    node.wait_for(allocatable=2)

    def said(command, text, ok=True):
        new.write_text(text)
        return node.ndp("config", command, str(new), ok=ok)

    assert said("validate", mine("7g.80gb: 1")) == f"{new}: valid MIG layouts for the GPUs of this node\n"
    assert said("diff", mine("3g.40gb: 2")) == "nothing would change\n"
    assert "create 7g.80gb at 0" in said("diff", mine("7g.80gb: 1"))
    for text, says in [(mine("3g.20gb: 2"), "3g.20gb"), (mine("1g.10gb: 1, 3g.40gb: 1"), "single"),
                       (WHOLE, 'unknown MIG layout "mine"')]:
        assert says in said("validate", text, ok=False) and says in said("diff", text, ok=False)
    assert "this is a fences file" in said("diff", FENCES, ok=False)
    assert plugin.status()["migLayout"] == {"name": "mine", "state": "success"}
    node.write_config({"flags": flags})
    eventually(lambda: not plugin.status().get("migLayout"), "the node has no layout")
    assert said("validate", mine("3g.20gb: 2")) == f"{new}: valid MIG layouts\n"
    assert "follows no MIG layout" in said("diff", WHOLE)


def test_the_last_valid_fences_come_back_after_a_reboot(node):
    file = node.dir / "fences.yaml"
    file.write_text(FENCES, encoding="utf-16")
    config = {"health": {"fencesFile": str(file)}}
    node.up("a30")
    node.start_kubelet()
    plugin = node.start_plugin(config=config)
    node.wait_for(allocatable=3)
    # The second time, the last valid file is none.
    for fenced, says in ({node.uuid(0)}, "keeping its last valid fences"), (set(), "none of its fences applies"):
        plugin.stop()
        file.write_text(FENCES.replace("index", "indx"))
        node.sim("boot")
        node.do("restart")
        seen = len(node.lists())
        plugin = node.start_plugin(config=config)
        first = eventually(lambda seen=seen: node.lists()[seen], "there is a list")
        assert {each["id"] for each in first["devices"] if each["health"] != "Healthy"} == fenced
        assert plugin.conditions(says, "indx", reason="ConfigWarning")
        file.unlink()
        eventually(lambda plugin=plugin: not plugin.conditions("fence"), "no fence and no warning")


@pytest.mark.parametrize(("content", "says", "step"), [
    ('{"version": 2}', "are not in force", "return to the later release"), ('{"vers', "are lost", "fence GPUs again")])
def test_the_next_step_for_unreadable_state_fits_its_cause(node, content, says, step):
    node.kubelet_dir.mkdir()
    (node.kubelet_dir / ".ndp-health").write_text(content)
    plugin = node.serve("a30", 4)
    assert plugin.conditions(says, reason="StateLost")[0]["nextStep"].startswith(step)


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
        # The demo's shared libraries are in no pod, so their pages do not count against its limit.
        maps = (process / "smaps").read_text()
        libraries = re.findall(r"\.so\b.*\n(?:.*\n)*?Rss:\s*(\d+)", maps) if "/libgrpc" in maps else []
        peak = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1])
        assert peak - sum(map(int, libraries)) < 64 << 10
        eventually(lambda: int(re.search(r"RssAnon:\s*(\d+)", (process / "status").read_text())[1]) < 16 << 10,
                   "the parser's memory is given back")
