"""tests/isolate.sh keeps a test from the machine. This test's own directory, port and process stand for it."""

import os
import pathlib
import socket
import subprocess

import pytest
from simcontainer import UNSHARE

ISOLATE = pathlib.Path(__file__).parents[1] / "isolate.sh"


def inside(script):
    env = {"PATH": os.environ["PATH"], "KUBELET_SOCKET": "/of/the/user", "NDP_TEST_JOBS": "3"}
    return subprocess.run([ISOLATE, "bash", "-c", script], cwd=ISOLATE.parent, env=env, capture_output=True, text=True,
                          timeout=60, check=False)


def test_a_test_has_nothing_of_the_machine(tmp_path):
    if subprocess.run([*UNSHARE, "--net", "--pid", "--fork", "--mount-proc", "true"], check=False).returncode != 0:
        pytest.skip("needs root or user namespaces")
    done = inside('echo "$KUBELET_SOCKET,$NDP_TEST_JOBS"; touch /tmp/own && ls -A /run /sys /dev')
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.split() == (",3 /dev: fd full null ptmx pts random shm stderr stdin stdout tty urandom zero "
                                   "/run: /sys:").split()
    with socket.create_server(("127.0.0.1", 0)) as server:
        for script in [f"test -e {tmp_path}", f": </dev/tcp/127.0.0.1/{server.getsockname()[1]}", "test -w /usr",
                       "grep -qa pytes[t] /proc/[0-9]*/cmdline", "mknod /tmp/zero c 1 5 && : </tmp/zero"]:
            assert inside(script).returncode == 1, script
