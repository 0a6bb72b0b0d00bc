"""Mistakes in flags, variables and files end the program at start, with one clear error."""

import os
import subprocess

import pytest

from support.sim.node import BIN


def run(*args, env=None):
    return subprocess.run([str(BIN / "ndp"), "device-plugin", *args], capture_output=True, text=True, timeout=60,
                          env=dict(os.environ) | (env or {}), check=False)


@pytest.mark.parametrize(("args", "words"), [
    (["--mig-stategy=none"], ["--mig-stategy", "--mig-strategy"]),
    (["--mig-strategy=sometimes"], ["mig-strategy", "sometimes", "mixed"]),
    (["--fail-on-init-error", "false"], ["--fail-on-init-error=false"]),
    (["stray"], ["stray"]),
    (["--config-file=/no/such/file"], ["/no/such/file"]),
])
def test_a_bad_command_line_is_refused(args, words):
    done = run(*args)
    assert done.returncode in (1, 2), done
    (error,) = [line for line in done.stderr.splitlines() if "--help" not in line]
    assert all(word in error for word in words), error


def test_a_bad_variable_or_file_is_refused(tmp_path):
    done = run(env={"MIG_STRATEGY": "often"})
    assert done.returncode == 2 and "MIG_STRATEGY" in done.stderr and "often" in done.stderr
    file = tmp_path / "config.yaml"
    # Whatever the value is, the error is one line of a sensible length.
    file.write_text('version: v1\nflags:\n  migStrategy: "two\\nlines\\e[31m' + "x" * 100_000 + '"\n')
    done = run(f"--config-file={file}")
    assert done.returncode == 2 and "flags.migStrategy (line 3)" in done.stderr
    assert done.stderr.count("\n") == 1 and len(done.stderr) < 8_000 and "\x1b" not in done.stderr
    file.unlink()
    os.mkfifo(file)
    done = run(f"--config-file={file}")
    assert done.returncode == 2 and "pipe" in done.stderr and str(file) in done.stderr


def test_without_a_driver_the_error_has_the_paths_and_the_loaders_words(tmp_path):
    done = run(f"--driver-root-ctr-path={tmp_path}", f"--host-root={tmp_path}", f"--kubelet-socket={tmp_path}/kubelet.sock")
    assert done.returncode == 1
    assert f"NVIDIA's driver was not found on this node. Its library NVML is not below {tmp_path}" in done.stderr
    assert "cannot open shared object file" in done.stderr


def test_too_few_open_files_are_refused_and_a_low_soft_limit_is_raised(node, monkeypatch):
    node.up("pcie-t4")
    node.start_kubelet()
    popen = subprocess.Popen
    with monkeypatch.context() as patch:
        # Only for the child, because this process may have more files open.
        patch.setattr(subprocess, "Popen", lambda args, **how: popen(["prlimit", "--nofile=32:", *args], **how))
        node.start_plugin()
    node.wait_for(capacity=4, allocatable=4)
    done = subprocess.run(["bash", "-c", f"ulimit -n 32; exec '{BIN}/ndp' device-plugin"], capture_output=True,
                          text=True, timeout=60, check=False)
    assert done.returncode == 1 and "ulimit -n" in done.stderr, done.stderr
