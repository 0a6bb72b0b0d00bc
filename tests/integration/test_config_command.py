"""`ndp config validate` and `ndp config diff`: a configuration file is checked before it is used."""

import json
import subprocess

import pytest
import yaml

from support.sim.node import BIN, GPU


def share(replicas, **more):
    return {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": replicas} | more]}}}


def config(node, command, content, *args):
    """With the file as standard input."""
    text = content if isinstance(content, str) else yaml.safe_dump(content)
    return subprocess.run([str(BIN / "ndp"), "config", command, "-", *args,
                           f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
                          input=text, capture_output=True, text=True, timeout=60, check=False)  # fmt: skip


@pytest.mark.parametrize(("content", "args", "status", "says"), [
    (share(4), [], 0, "-: valid\n"),
    ("flags:\n  migStrategy: 7g\n", [], 1, "configuration file /dev/stdin: flags.migStrategy (line 2)"),
    ("flags:\n  migStategy: none\n", [], 0, "warning: unknown key flags.migStategy (line 2): did you mean"),
    ("version: v1\nmig-configs: {a: []}", ["--kind=config"], 0, "which mig.configFile names"),
    ("flags:\n  migStategy: none\n", ["--strict"], 1, "--strict"),
    ({"kind": "ConfigMap", "data": {"default": "version: v1"}}, [], 1, "below `data`"),
    pytest.param("#" * (4 << 20) + "#", [], 1, "more than 4194304 bytes", id="too long"),
    ("", ["--strikt"], 2, "--strikt")])  # fmt: skip
def test_a_file_is_checked_without_a_plugin(node, content, args, status, says):
    done = config(node, "validate", content, *args)
    assert done.returncode == status and says in done.stdout + done.stderr, done


def test_a_file_can_be_a_pipe(node):
    command = f"'{BIN}/ndp' config validate --kubelet-socket={node.kubelet_dir}/kubelet.sock <(echo 'flags: 7')"
    done = subprocess.run(["/bin/bash", "-c", command], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1 and "flags (line 1)" in done.stderr, done


def test_a_plugin_compares_the_file_with_its_gpus(node):
    node.up("dgx-h100")
    node.partition(3, "1g.10gb*7")
    node.start_kubelet()
    assert "no instance of the plugin" in config(node, "diff", "").stderr
    plugin = node.start_plugin("--enable-resource-naming", config={"rescanInterval": "20s"})
    node.wait_for(capacity=8, allocatable=7)
    assert plugin.status()["summary"].startswith("8 GPUs, 7 healthy")
    assert "MIG mode is on for GPU 3," in plugin.conditions(reason="MigModeIgnored")[0]["message"]
    node.allocate(1, pod="a")

    new = {"rescanInterval": "20s"}
    assert config(node, "diff", new).stdout == "nothing would change\n"
    done = config(node, "diff", share(4) | new)
    assert done.stdout.startswith(
        "nvidia.com/gpu: 8 devices → 32 (4 replicas each); 1 pod holds devices whose kind of sharing changes\n"
        "  next: drain the node first"), done
    done = config(node, "diff", new | {"flags": {"migStrategy": "mixed"}, "devices": {"exclude": ["*T4*"]}})
    lines = done.stdout.splitlines()
    assert "nvidia.com/mig-1g.10gb: new, 7 devices" in lines and "mig-strategy: none → mixed" in lines
    assert "nvidia.com/gpu: 8 devices → 7" in lines and '"*T4*" matches no GPU' in done.stderr
    changes = json.loads(config(node, "diff", {"rescanInterval": "9s"}, "--output=json").stdout)
    assert changes["resources"] == [] and changes["settings"]["rescan-interval"]["was"] == "20s"
    assert node.resources()[GPU]["capacity"] == 8, "nothing has changed"

    assert "a memoryLimit of 204800Mi has no effect" in config(node, "diff", share(4, memoryLimit="200Gi")).stderr

    # This machine does not have GPU 9.
    for command in ("validate", "diff"):
        done = config(node, command, share(2, devices=[9]))
        assert done.returncode == 1 and "devices[0] (line" in done.stderr and "device 9" in done.stderr, done
    file = node.dir / "new.yaml"
    file.write_text(yaml.safe_dump(share(2, devices=[7])))
    assert node.ndp("config", "validate", str(file)) == f"{file}: valid for the GPUs of this node\n"


def test_the_warning_for_some_shared_gpus_names_the_key_that_a_values_file_can_set(tmp_path):
    file = tmp_path / "config.yaml"
    text = "version: v1\nsharing: {timeSlicing: {resources: [{name: nvidia.com/gpu, replicas: 4, devices: [0, 1]}]}}\n"
    for more, warns in ("", True), ("flags: {plugin: {enableResourceNaming: true}}\n", False):
        file.write_text(text + more)
        done = subprocess.run([BIN / "ndp", "config", "validate", file], capture_output=True, text=True, check=True)
        said = " ".join((done.stdout + done.stderr).split())
        assert ("ignored without flags.plugin.enableResourceNaming" in said) == warns
