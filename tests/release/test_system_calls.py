"""The system calls of the release build, as strace sees them."""

import contextlib
import pathlib
import re
import signal
import subprocess

import pytest

from support.sim.node import BIN, GPU, Node, Plugin, eventually

# Sockets, waiting for them, the clock, and memory.
ON_A_CALL = {"recvmsg", "sendmsg", "epoll_wait", "epoll_ctl", "epoll_pwait2", "timerfd_settime", "restart_syscall",
             "clock_nanosleep", "brk", "mmap", "mprotect", "munmap", "madvise"}  # fmt: skip
# Wake-ups between threads. The test checks which descriptors they use.
ON_EVENTS = {"read", "write"}
CALLS = 500


@contextlib.contextmanager
def traced(pid: int, out: pathlib.Path):
    """Writes every system call of a running program and its threads into `out`."""
    strace = subprocess.Popen(["strace", "-f", "-y", "-o", str(out), "-p", str(pid)],
                              stderr=subprocess.PIPE, text=True)  # fmt: skip
    assert strace.stderr is not None
    said = strace.stderr.readline()
    assert "attached" in said, f"strace: {said}{strace.stderr.read()}"
    yield
    strace.send_signal(signal.SIGINT)
    strace.communicate(timeout=60)


def system_calls(trace: pathlib.Path) -> dict[str, list[tuple[str, str]]]:
    """By thread: the name of each call, and its line."""
    threads: dict[str, list[tuple[str, str]]] = {}
    for line in trace.read_text(errors="replace").splitlines():
        if started := re.match(r"(\d+) +(\w+)\(", line):
            threads.setdefault(started[1], []).append((started[2], line))
    return threads


def serving_threads(trace: pathlib.Path) -> dict[str, list[tuple[str, str]]]:
    """The threads that answered."""
    return {thread: calls for thread, calls in system_calls(trace).items()
            if sum(name == "sendmsg" for name, _ in calls) > CALLS // 10}  # fmt: skip


def until_registered(node: Node, plugin: Plugin) -> None:
    """The kubelet can have the devices before the plugin has closed the connection of Register."""
    node.wait_for(allocatable=8)
    eventually(lambda: " I registered " in plugin.log(), "Register has returned")


def everything(node: Node) -> list[str]:
    return ["--device-list-strategy=envvar,volume-mounts,cdi-annotations,cdi-cri", "--pass-device-specs",
            f"--driver-root={node.dir / 'root'}"]  # fmt: skip


@pytest.mark.parametrize("call", ["raw-allocate", "preferred"])
@pytest.mark.parametrize("options", [lambda node: [], lambda node: ["--device-list-strategy=driver-mounts"], everything],
                         ids=["envvar", "driver-mounts", "every other strategy"])
def test_a_call_touches_no_file_and_waits_for_no_lock(node, tmp_path, call, options):
    node.up("dgx-h100")
    node.start_kubelet()
    plugin = node.start_plugin(*options(node))
    until_registered(node, plugin)
    ids = [device["id"] for device in node.resources()[GPU]["devices"]]
    wanted = {"raw-allocate": {"devices": ids[:2]}, "preferred": {"count": 4}}[call]
    trace = tmp_path / "trace"
    with traced(plugin.process.pid, trace):
        for _ in range(CALLS):
            node.do(call, resource=GPU, **wanted)
    assert plugin.stop() == 0

    threads = serving_threads(trace)
    assert threads, "no thread answered"
    calls = [entry for thread in threads.values() for entry in thread]
    assert sum(name == "sendmsg" for name, _ in calls) >= CALLS
    waits = [line for name, line in calls if name == "futex" and "_WAIT" in line]
    # Allow a rare wait inside gRPC. A lock of ours would cause waits on many more calls.
    assert len(waits) <= CALLS // 100, waits[:5]
    others = [line for name, line in calls
              if name not in ON_A_CALL | {"futex"} and not (name in ON_EVENTS and "anon_inode" in line)]  # fmt: skip
    assert not others, others[:5]


def test_the_thread_that_answers_opens_no_file_when_it_registers(node, tmp_path):
    """The kubelet may call before Register has returned, and the same thread does both."""
    node.up("dgx-h100")
    plugin = node.start_plugin()
    eventually(lambda: "GPU links read" in plugin.log(), "the plugin has started")
    trace = tmp_path / "trace"
    with traced(plugin.process.pid, trace):
        node.start_kubelet()
        until_registered(node, plugin)
        for _ in range(CALLS):
            node.do("preferred", resource=GPU, count=4)
    assert plugin.stop() == 0

    threads = serving_threads(trace)
    assert threads, "no thread answered"
    assert not [line for calls in threads.values() for name, line in calls if name.startswith("open")]


# The first system calls of each phase: malloc before main, the loop, threads, gRPC.
FIRST_OF_A_KIND = ["getrandom", "eventfd2", "epoll_create1", "signalfd4", "timerfd_create", "inotify_init1",
                   "clone3", "socket", "bind", "listen", "accept4", "write", "rt_sigprocmask"]  # fmt: skip


@pytest.mark.parametrize("first", FIRST_OF_A_KIND)
def test_a_stop_in_the_first_milliseconds_is_a_stop(node, tmp_path, first):
    node.up("dgx-h100")
    node.start_kubelet()
    trace = tmp_path / "trace"
    done = subprocess.run(
        ["strace", "-f", "-o", str(trace), "-e", f"inject={first}:signal=TERM:when=1",
         str(BIN / "ndp"), "device-plugin", f"--driver-root-ctr-path={node.dir / 'root'}",
         f"--host-root={node.dir / 'root'}", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert f" {first}(" in trace.read_text(), "it makes no such call: the test needs another"
    assert done.returncode == 0, done.stderr
    assert not list(node.kubelet_dir.glob("nvidia-*.sock"))


def test_a_command_ends_by_the_signal(node):
    """Only the plugin reads signals; a command that waits for the driver can be ended."""
    node.up("dgx-h100", "--gpus", "1")
    node.sim("function", "--function", "nvmlInitWithFlags", "--hang")
    with subprocess.Popen(
        [str(BIN / "ndp"), "inventory", f"--driver-root-ctr-path={node.dir / 'root'}", f"--host-root={node.dir / 'root'}"],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    ) as command:  # fmt: skip
        eventually(lambda: node.calls().get("nvmlInitWithFlags"), "the hanging call is made")
        command.terminate()
        assert command.wait(timeout=30) == -signal.SIGTERM
