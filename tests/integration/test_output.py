"""What the commands do if their output goes to a dumb terminal, a full disk or a closed pipe."""

import contextlib
import os
import signal
import subprocess

import pytest

from support.api.fleet import fleet
from support.api.migration import NEW_OPERATOR, put_operator
from support.sim.node import BIN, LIMIT_S

__all__ = ["fleet"]

ESCAPE = b"\x1b"
FULL = ": write to standard output: No space left on device\n"


def run(command, stdout, stderr=subprocess.PIPE, **more):
    """Its exit status as a script sees it, and its messages."""
    program, *args = command.split()
    done = subprocess.run(["/bin/sh", "-c", '"$@"; exit $?', "sh", BIN / program, *args], stdout=stdout, stderr=stderr,
                          text=True, timeout=3 * LIMIT_S, check=False, **more)
    return done.returncode, done.stderr


def to_full_disk(command, **more):
    with open("/dev/full", "wb") as full:
        return run(command, full, **more)


def to_closed_pipe(command, **more):
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        return run(command, pipe, **more)


def check_lost_output(command, **more):
    assert run(command, subprocess.DEVNULL, **more) == (0, "")
    status, said = to_full_disk(command, **more)
    assert status == 1 and said.endswith(FULL) and said.count("\n") == 1, said
    assert to_full_disk(command, stderr=subprocess.STDOUT, **more)[0] == 1
    assert to_closed_pipe(command, **more) in [(0, ""), (128 + signal.SIGPIPE, "")]
    # Python ignores SIGPIPE, as systemd does for its services.
    assert to_closed_pipe(command, restore_signals=False, **more) == (0, "")


def socket_of(node):
    return f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"


def roots_of(node):
    return f"--driver-root-ctr-path={node.root} --host-root={node.root}"


@pytest.mark.parametrize("command", [
    "ndp --help", "ndp --version", "ndp completion bash", "ndp completion zsh", "ndp completion --help",
    "ndp reset --help", "ndp health fence --help", "ndp device-plugin --help", "ndp device-plugin --version",
    "ndp-kube --help", "ndp-kube --version", "ndp-kube agent --help",
    "kubectl-ndp --help", "kubectl-ndp why --help", "kubectl-ndp --version", "kubectl-ndp version"])
def test_help_version_and_completion_fail_on_a_full_disk_but_not_on_a_closed_pipe(command):
    check_lost_output(command)


# The output for eight GPUs is larger than the buffer of stdio.
@pytest.mark.parametrize(("profile", "gpus"), [("desktop", 1), ("dgx-h100", 8)])
def test_status_and_inventory_fail_on_a_full_disk_but_not_on_a_closed_pipe(node, profile, gpus):
    node.serve(profile, gpus)
    for options in "", "-o json", "0":
        check_lost_output(f"ndp status {options} {socket_of(node)}")
    check_lost_output(f"ndp inventory {roots_of(node)}")
    assert to_full_disk(f"ndp status --watch {socket_of(node)}") == (1, "ndp status" + FULL)


def test_migrate_fails_on_a_full_disk_but_not_on_a_closed_pipe(fleet):
    fleet.add_node("n1", labels=NEW_OPERATOR)
    put_operator(fleet)
    for options in "", "-o json":
        check_lost_output(f"kubectl-ndp migrate {options}", env=fleet.env)


def test_other_commands_keep_their_exit_status_on_a_full_disk(node, fleet):
    """A script must not conclude that a fence has failed, or that a valid file is invalid."""
    plugin = node.serve("pcie-t4", 4)
    for command in "health fence 1 --reason=test", "topology", f"config validate {node.write_config('version: v1')}":
        assert to_full_disk(f"ndp {command} {socket_of(node)}")[0] == 0, command
    assert plugin.conditions(reason="Fenced")
    assert to_full_disk("ndp reset --no-such-option")[0] == 2
    fleet.add_node("n1")
    assert to_full_disk("kubectl-ndp", env=fleet.env)[0] == 0


def on_terminal(command, term, env, until=None):
    """What the command prints on a terminal, to its end or until that text appears."""
    program, *args = command.split()
    ours, its = os.openpty()
    env = {name: value for name, value in env.items() if name != "NO_COLOR"} | {"TERM": term}
    shown = b""
    with subprocess.Popen([BIN / program, *args], stdin=its, stdout=its, stderr=its, env=env) as process:
        os.close(its)
        with contextlib.suppress(OSError):  # that is how a terminal ends
            while not (until and until in shown) and (part := os.read(ours, 4096)):
                shown += part
        if until:
            process.terminate()
    os.close(ours)
    return shown


@pytest.mark.parametrize(("command", "says"), [
    ("status", b"needs a reset"), ("status --watch", b"nvidia.com/gpu"),
    ("doctor", b"driver module"), ("selftest", b"selftest")])
def test_a_dumb_terminal_gets_no_escape_sequences(node, command, says):
    plugin = node.serve("desktop", 1)
    node.await_events()
    node.xid(0, 48)
    plugin.until_unhealthy(node.uuid(0), "Xid48")
    until = says if "--watch" in command else None
    command = f"ndp {command} {socket_of(node)} {'' if command.startswith('status') else roots_of(node)}"
    env = os.environ | {"TMPDIR": str(node.dir)}
    assert ESCAPE + b"[0m" in on_terminal(command, "xterm", env, until)
    shown = on_terminal(command, "dumb", env, until)
    assert says in shown and ESCAPE not in shown


def test_kubectl_ndp_has_no_colour_and_tells_the_node_of_a_dumb_terminal(fleet):
    fleet.add_node("n1", healthy=7)
    fleet.add_plugin("n1")
    shown = on_terminal("kubectl-ndp", "dumb", fleet.env)
    assert b"n1" in shown and ESCAPE not in shown
    kubectl = fleet.folder / "bin/kubectl"
    kubectl.write_text('#!/bin/sh\necho "$@"\n')
    kubectl.chmod(0o755)
    for term, passed in ("dumb", b" TERM=dumb"), ("xterm", b""):
        shown = on_terminal("kubectl-ndp node n1 status", term, fleet.env)
        assert b"--tty -- env KUBECTL_NDP_NODE=n1" + passed + b" ndp status" in shown
