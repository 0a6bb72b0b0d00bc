"""`ndp cdi generate`: specifications for runtimes that are used without the plugin."""

import json
import subprocess

import pytest
import yaml

from support.sim.node import BIN


def run(*args, cwd=None):
    return subprocess.run([str(BIN / "ndp"), *args], capture_output=True, text=True, timeout=60, cwd=cwd, check=False)


def generate(node, *args):
    """With paths relative to the machine's folder."""
    return run("cdi", "generate", "--driver-root-ctr-path=root", "--host-root=root", *args, cwd=node.dir)


@pytest.mark.parametrize(("profile", "names"), [("thor", ["0", "all"]), ("wsl", ["all"])])
def test_every_platform_has_a_specification(node, profile, names):
    node.up(profile)
    done = generate(node, "--format=json")
    assert done.returncode == 0, done.stderr
    spec = json.loads(done.stdout)
    assert spec["kind"] == "nvidia.com/gpu" and [device["name"] for device in spec["devices"]] == names


def test_the_plugin_writes_the_same_and_so_do_both_formats(node):
    node.up("dgx-h100")
    node.start_kubelet()
    # Only beside volume-mounts does the plugin mount /dev/null too.
    node.start_plugin("--device-list-strategy=cdi-cri,volume-mounts")
    node.wait_for(capacity=8, allocatable=8)
    options = ["--vendor=k8s.device-plugin.nvidia.com", "--no-all-device", "--device-name-strategy=uuid",
               "--nvidia-cdi-hook-path=/usr/bin/nvidia-ctk", "--driver-root=/"]
    done = generate(node, *options, "--output=etc/cdi/spec.json")
    assert done.returncode == 0 and done.stdout == "", done
    written = node.dir / "etc/cdi/spec.json"
    assert json.loads(written.read_text()) == node.cdi()
    assert written.parent.stat().st_mode & 0o777 == 0o755
    # Like /dev/stdout, which must be written to and not replaced.
    (node.dir / "stdout").symlink_to("/proc/self/fd/1")
    assert yaml.safe_load(generate(node, *options, "--output=stdout").stdout) == node.cdi()


def test_mistakes_are_errors(node):
    node.up("none")
    done = generate(node)
    assert done.returncode == 1 and "NVML" in done.stderr and done.stdout == ""
    for args, word in [(["cdi", "generate", "--format=xml"], "xml"), (["cdi"], "ndp cdi"),
                       (["inventory", "--hots-root=/"], "--hots-root")]:
        done = run(*args)
        assert done.returncode == 2 and word in done.stderr and done.stdout == "", done


def test_the_inventory_has_what_the_driver_reports(node):
    node.up("mixed")
    done = run("inventory", "--driver-root-ctr-path=root", "--host-root=root", cwd=node.dir)
    assert done.returncode == 0, done.stderr
    assert [gpu["uuid"] for gpu in json.loads(done.stdout)["gpus"]] == [gpu["uuid"] for gpu in node.gpus()]
