"""`ndp config validate` and `ndp config diff` read the values of the Helm chart."""

import json
import os
import subprocess
import textwrap

import pytest
import yaml

from support import ROOT
from support.sim.node import BIN, GPU, eventually
from support.sim.service import start_service

SLICES = (ROOT / "examples/time-slicing/values.yaml").read_text()
FILE = yaml.safe_load(SLICES)["config"]["map"]["default"]
RUNTIME = "runtimeClassName: nvidia\n"


def config(node, command, text, *args, env=None):
    socket = f"--kubelet-socket={node.kubelet_dir}/kubelet.sock"
    done = subprocess.run([BIN / "ndp", "config", command, "-", *args, socket],
                          input=text if isinstance(text, bytes) else text.encode(), env=os.environ | (env or {}),
                          capture_output=True, timeout=60, check=False)
    return done.returncode, done.stdout.decode(), done.stderr.decode()


def test_all_examples_and_the_defaults_pass(node):
    files = [*ROOT.glob("examples/*/*values.yaml"), ROOT / "deploy/chart/values.yaml"]
    assert len(files) > 10
    node.kubelet_dir.mkdir(parents=True, exist_ok=True)
    for file in files:
        assert f"{file}: valid Helm values\n" in node.ndp("config", "validate", "--strict", str(file))
        assert config(node, "validate", file.read_text(), "--strict")[0] == 0, file


TYPO = SLICES.replace("replicas", "replica")
AT_TYPO = "config.map.default: unknown key sharing.timeSlicing.resources[0].replica (line 10): did you mean"
REFUSED = [
    (TYPO, AT_TYPO),
    (TYPO.replace("\n", "\r\n").encode("utf-16"), AT_TYPO),
    (TYPO.replace("\n", "\r"), AT_TYPO),
    (json.dumps(yaml.safe_load(TYPO)), "config.map.default (line 1), within its text: unknown key"),
    (SLICES + "      health: {autoReset: true}\n", "(line 11): did you mean health.recovery.autoReset?"),
    (SLICES + "    b.yaml: |-\n      api: drra\n", "config.map.b.yaml: api (line 12)"),
    (SLICES + "    b: |\n      a: b: c\n", "config.map.b: line 12"),
    (SLICES.replace("4", "70000"), "use fewer replicas"),
    (SLICES.replace(" |", ""), "write `|` after the name"),
    (SLICES.replace("config", "confg"), "confg (line 1): did you mean config?"),
    (SLICES + "health: {recovery: {autoReset: true}}", "health (line 11): keys of the configuration file belong in"),
    (SLICES + "config: {default: a}", "config is given twice (lines 1 and 11)"),
    (SLICES + "  default: defualt", "config.default (line 11): expected one of default"),
    (SLICES + "---\napi: dra", "line 12: expected one document"),
    (SLICES + "  name: mine", "set only one"),
    (SLICES + "      mig: {layout: all-balanced}\nmigStrategy: single", "needs one kind of device"),
    ("config: {map: {a: '', b: ''}}", "set config.default to one of a, b"),
    (RUNTIME + "migStrategy: mixd", "migStrategy (line 2): "),
    (RUNTIME + "api: drra", "api (line 2): "),
    (RUNTIME + "mig: {layout: all-balancd}", "mig.layout (line 2): "),
    ("mig: {fromLabel: true}\ndeviceIDStrategy: index", "deviceIDStrategy (line 2): a new MIG layout"),
    (RUNTIME + "pauseMonitors: true", "did you mean agent.pauseMonitors?"),
    (RUNTIME + "gfd.enabled: true", "on its own level"),
    ("gfd: {enabled: ture}", "gfd.enabled (line 1): expected true or false"),
    ("devicePlugin: {env: {RESCAN_INTERVALL: 5s}}", "did you mean RESCAN_INTERVAL?"),
    ("devicePlugin: {env: {RESCAN_INTERVAL: soon}}", "devicePlugin.env.RESCAN_INTERVAL (line 1): "),
    ("devicePlugin: {env: [{name: V, value: 4}]}", "expected a map"),
    (SLICES + "  fallbackStrategies: [nmaed, single]", "config.fallbackStrategies (line 11): expected named, single"),
    ("config: {name: a, fallbackStrategies: 'named, singel'}", 'found "singel"'),
    ("devicePlugin: {resources: {limit: {}}}", "devicePlugin.resources.limit (line 1): expected requests or limits"),
    (RUNTIME + "resources: {memory: 1Gi}", "resources.memory (line 2): expected requests or limits"),
    ("strictValues: true\nmaintainer: ml", "refused by strictValues"),
    ('agent: {"a\\e[m": 1}', "agent.a\\x1b[m"),
]


@pytest.mark.parametrize("command", ["validate", "diff"])
def test_a_mistake_fails_with_its_place(node, command):
    for text, says in REFUSED:
        status, _, error = config(node, command, text)
        assert status == 1 and says in error, (text, error)


@pytest.mark.parametrize(("name", "text", "status", "says"), [
    ("ndp-values.yaml", FILE, 1, "belong in the text of config.map.default"),
    ("values-prod.yaml", FILE + RUNTIME, 1, "belong in the text of config.map.default"),
    ("good-values.yaml", FILE, 0, "read as a configuration file"),
    ("prod.yaml", FILE + RUNTIME, 0, "read as a configuration file"),
    ("prod.yaml", FILE.replace("version: v1", "gfd: {enabled: true}"), 0, "read as a configuration file"),
])
def test_a_configuration_among_the_values_does_not_pass_in_silence(tmp_path, name, text, status, says):
    (tmp_path / name).write_text(text)
    done = subprocess.run([BIN / "ndp", "config", "validate", name, f"--kubelet-socket={tmp_path}/kubelet.sock"],
                          cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == status and says in done.stderr, done


def below(key, text):
    return f"{key}:\n{textwrap.indent(text, '  ')}"


PARENT = "kind: Deployment\nimage: {name: tools}\nglobal: {config: {map: {}}}\n"


@pytest.mark.parametrize("command", ["validate", "diff"])
def test_the_values_of_a_parent_chart(node, command):
    node.serve()
    status, output, notes = config(node, command, PARENT + below("gpus", SLICES + RUNTIME + "enabled: true"))
    assert status == 0 and "only the values below gpus" in notes and "warning" not in notes, notes
    assert ("valid Helm values" if command == "validate" else "8 devices → 32") in output
    for text, says in [
            (PARENT + below("gpus", TYPO), AT_TYPO.replace("10", "14")),
            (below("gpus", SLICES + "migStrategy: mixd"), "migStrategy (line 12)"),
            (below("gpus", SLICES) + below("t4", SLICES), "several keys have config.map, as for a subchart (gpus, t4)"),
            (below("gpus", SLICES) + "gpus: {api: dra}", "gpus is given twice"),
            ("x-base: &base {config: {map: {default: ''}}}\n<<: *base\nmigStrategy: mixd", "migStrategy (line 3)")]:
        status, _, error = config(node, command, text)
        assert status == 1 and says in error, (text, error)


def test_it_says_what_it_has_not_checked(node):
    text = "config: {name: mine}\nmig: {configMap: own, layout: a}\nimage: {tag: x}\ndevicePlugin: {env: {TZ: UTC}}"
    status, _, notes = config(node, "validate", text, "--strict", env={"MIG_STRATEGY": "not of the values"})
    assert status == 0, notes
    for what in ("the files in ConfigMap mine", "the layouts in ConfigMap own", "the content of image.tag",
                 "devicePlugin.env.TZ", "whether it fits the GPUs"):
        assert f"not checked: {what}" in notes
    assert "--kind values" in config(node, "validate", "api: dra")[2]
    assert "sets no value" in config(node, "validate", "ndp: {api: dra}", "--kind=values")[2]
    assert "the file is empty" in config(node, "validate", "", "--kind=values")[2]
    assert "line 1: expected a map" in config(node, "validate", "api:\xa0dra # a\nmig: {}", "--kind=values")[2]
    anchor = "x-pool: &pool {a: b}\nnodeSelector: *pool"
    assert [config(node, "validate", anchor, *args)[0] for args in ([], ["--strict"])] == [0, 1]


@pytest.mark.parametrize("with_service", [False, True])
def test_diff_takes_the_variables_of_the_values(node, with_service):
    pod = node.serve(capacity=32, config=yaml.safe_load(FILE), env={"DEVICE_ID_STRATEGY": "index"})
    if with_service:
        start_service(node)
        eventually(lambda: "from-pod" in pod.get("/status.json")[1] and pod.get("/readyz")[0] == 200, "it serves")
    same = RUNTIME + "deviceIDStrategy: index\n"

    def diff(text, *args):
        status, output, notes = config(node, "diff", text, *args)
        assert status == 0, notes
        return output

    assert diff(SLICES + same) == "nothing would change in the plugin's settings\n"
    assert diff(SLICES + RUNTIME) == "device-id-strategy: index → uuid\n"
    assert diff(same).startswith(f"{GPU}: 32 devices → 8\n")
    assert "sharing" not in diff(same + "config: {name: mine}")
    assert "nvidia.com/mig-3g.40gb: new, 8 devices" in diff(RUNTIME + "mig: {layout: all-balanced}")
    assert "only a new pod has the MIG layouts" in diff(RUNTIME + "mig: {layout: a, configMap: b}", "-o", "json")
    assert config(node, "validate", SLICES + same)[1] == "-: valid Helm values for the GPUs of this node\n"
    status, _, error = config(node, "validate", SLICES + "            devices: [9]\n" + same
                              + "devicePlugin: {env: {ENABLE_RESOURCE_NAMING: true}}")
    assert status == 1 and "devices[0] (line 11)" in error, error


def test_a_lack_is_certain_only_if_the_pod_has_the_mounts(node):
    node.serve()
    text = RUNTIME + "devicePlugin: {env: {IMEX_CHANNEL_IDS: 0, IMEX_REQUIRED: true}}"
    status, _, error = config(node, "diff", text)
    assert status == 0 and "warning: unless the new pod's mounts fix it" in error, error
    (node.dir / "cdi").mkdir()
    status, _, error = config(node, "diff", text)
    assert status == 1 and "pods would not get their GPUs" in error, error


def test_no_mount_cures_an_exclusive_gpu(node):
    node.up()
    node.sim("set --compute-mode exclusive")
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(allocatable=8)
    status, _, error = config(node, "diff", SLICES + RUNTIME)
    assert status == 1 and "--compute-mode=0" in error, error


def test_diff_takes_the_file_that_the_label_names(node, tmp_path):
    node.serve()
    link = tmp_path / "config.yaml"
    in_pod = {"AGENT_DIR": str(tmp_path), "CONFIG_FILE": str(link), "DEFAULT_CONFIG": "default"}
    two = RUNTIME + SLICES + "    whole: 'version: v1'\n"
    for linked, text, status, says in [
        ("default", two, 0, "8 devices → 32"),
        ("whole", two, 0,
         "nothing would change in the plugin's settings\nnote: this node would use config.map.whole\n"),
        ("default", two + "  default: whole", 0, "config.map.whole, unless its label"),
        ("whole", SLICES, 1, 'config.map has no "whole"'),
    ]:
        link.unlink(missing_ok=True)
        link.symlink_to(f"/available-configs/{linked}")
        done = config(node, "diff", text, env=in_pod)
        assert done[0] == status and says in done[1] + done[2], done
