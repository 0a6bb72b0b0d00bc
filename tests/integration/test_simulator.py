"""The simulator's own commands: mistakes, and the kubelet stand-in with several clients."""

import json
import pathlib
import subprocess

import pytest
import yaml

from support.sim import rebuilt
from support.sim.node import BIN, GPU


def run(*args):
    return subprocess.run([str(BIN / "ndp-sim"), *map(str, args)], capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize("args", [
    ["fault", "--dir", "D", "--gpu", "0", "--xid", "abc"],
    ["set", "--dir", "D", "--gpu", "0", "--temperature", "hot"],
    ["driver", "gone"],
    ["up", "--dir", "D", "--profile", "./mine.yaml"],
    ["kubelet-ctl", "--dir", "D", "dance"],
])
def test_a_mistake_is_one_line_that_names_it(args):
    done = run(*args)
    assert done.returncode == 2 and done.stdout == "" and done.stderr.count("\n") == 1, done
    assert done.stderr.startswith(f"ndp-sim {args[0]}") and (args[-1] in done.stderr or "--dir" in done.stderr)


def test_a_mistake_names_the_command_once():
    assert run("profiles", "stray").stderr.startswith("ndp-sim profiles: The following argument was not expected")


def test_an_empty_argument_is_a_value(node, tmp_path):
    assert run("up", "--dir", tmp_path / "replayed", "--replay", "").returncode != 0
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "3g.40gb*2")
    assert json.dumps(node.gpus()).count("MIG-") == 2
    node.sim("mig --gpu 0", "--profiles", "")
    assert "MIG-" not in json.dumps(node.gpus())


def test_the_kubelet_stand_in_serves_one_folder_and_many_clients(node):
    def ctl(command):
        done = run("kubelet-ctl", "--dir", node.dir, command)
        return done.returncode, done.stdout

    assert run("kubelet", "--dir", node.dir / "typo").returncode == 1
    node.up("pcie-t4")
    assert ctl("status")[0] != 0
    node.start_kubelet("1.34")
    node.start_plugin()
    node.wait_for(capacity=4, allocatable=4)
    assert json.loads(ctl("status")[1])["resources"][GPU]["capacity"] == 4
    code, answer = ctl(json.dumps({"command": "allocate", "resource": GPU, "count": 5}))
    assert code == 1 and json.loads(answer)["error"]
    second = run("kubelet", "--dir", node.dir)
    assert second.returncode == 1 and str(node.dir) in second.stderr
    # Files left by a killed stand-in do not stop the next one.
    node.kubelet.kill()
    node.kubelet.wait()
    node.start_kubelet("1.34")
    node.wait_for(capacity=4, allocatable=4, endpoints=1)
    assert ctl("quit")[0] == 0
    assert node.kubelet.wait(60) == 0


def test_what_mig_parted_reads_and_runs(node):
    node.up("dgx-a100", "--gpus", "2", "--pci-files")
    devices = sorted((node.root / "sys/bus/pci/devices").iterdir())
    assert [(devices[1] / name).read_text() for name in ("vendor", "device")] == ["0x10de\n", "0x20b0\n"]
    assert (node.root / "proc/modules").read_text().startswith("nvidia ")
    reset = [node.root / "usr/bin/nvidia-smi", "-r", "-i", ",".join(device.name for device in devices)]
    node.sim("set --gpu 0 --persistence 0")
    assert subprocess.run(reset, check=False).returncode == 255, "GPU 1 is in persistence mode"
    node.sim("set --gpu 1 --persistence 0")
    assert subprocess.run(reset, check=False).returncode == 0


def test_nvidia_smi_does_not_load_the_libraries_that_the_plugin_selects_for_the_real_one(node):
    node.up("a30")
    node.sim("set --gpu 0 --persistence 0")
    for name in "libm.so.6", "libstdc++.so.6":
        (node.dir / name).write_text("not usable")
    subprocess.run([node.root / "usr/bin/nvidia-smi", "-r", "-i", node.gpus()[0]["pci"]], check=True,
                   env={"PATH": "/usr/bin:/bin", "LD_LIBRARY_PATH": node.dir})


def test_a_profile_brings_the_mig_table_of_the_docs(node):
    docs = (pathlib.Path(__file__).parents[2] / "docs/dev/testing.md").read_text()
    table = yaml.safe_load(docs.split("```yaml\nmig:")[1].split("```")[0])
    gpu = {"name": "NVIDIA X", "memoryMiB": 32768, "computeCapability": "12.0", "architecture": 10, "pci": ["01:00"]}
    rebuilt.up(node, [gpu | {"mig": table}])
    node.partition(0, "1g.16gb*2")
    plugin = rebuilt.start(node)
    node.wait_for("nvidia.com/mig-1g.16gb", allocatable=2)
    assert plugin.status()["labels"]["nvidia.com/mig-1g.16gb.multiprocessors"] == "40"

    table["profiles"][1]["slices"] = 3
    (node.dir / "bad.yaml").write_text(yaml.safe_dump({"driver": "570.1", "gpus": [gpu | {"mig": table}]}))
    assert "slices must be from 1 to 2" in node.sim("up", "--profile", str(node.dir / "bad.yaml"), ok=False)
