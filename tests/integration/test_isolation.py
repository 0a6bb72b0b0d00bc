"""tests/isolate.sh keeps a test from the machine. This test's own directory, port and process stand for it."""

import os
import pathlib
import socket
import subprocess

import pytest

from support.privileges import unshare

ISOLATE = pathlib.Path(__file__).parents[1] / "isolate.sh"


@pytest.fixture(autouse=True)
def needs_namespaces():
    if subprocess.run([*unshare(), "--net", "--pid", "--fork", "--mount-proc", "true"], check=False).returncode != 0:
        pytest.skip("needs root or user namespaces")


def inside(script, **variables):
    env = {"PATH": os.environ["PATH"], "KUBELET_SOCKET": "/of/the/user", "NDP_TEST_JOBS": "3"} | variables
    return subprocess.run([ISOLATE, "bash", "-c", script], cwd=ISOLATE.parent, env=env, capture_output=True, text=True,
                          timeout=60, check=False)


def test_a_test_has_nothing_of_the_machine(tmp_path):
    done = inside('echo "$KUBELET_SOCKET,$NDP_TEST_JOBS"; touch /tmp/own && ls -A /run /sys /dev')
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.split() == (",3 /dev: fd full null ptmx pts random shm stderr stdin stdout tty urandom zero "
                                   "/run: /sys:").split()
    with socket.create_server(("127.0.0.1", 0)) as server:
        for script in [f"test -e {tmp_path}", f": </dev/tcp/127.0.0.1/{server.getsockname()[1]}", "test -w /usr",
                       "grep -qa pytes[t] /proc/[0-9]*/cmdline", "mknod /tmp/zero c 1 5 && : </tmp/zero"]:
            assert inside(script).returncode == 1, script


def test_a_program_that_is_named_by_a_link_is_there(tmp_path):
    (tmp_path / "real").write_text("content")
    (tmp_path / "kubectl").symlink_to("real")
    done = inside('cat "$NDP_KUBECTL"', NDP_KUBECTL=str(tmp_path / "kubectl"))
    assert (done.stdout, done.stderr) == ("content", "")
