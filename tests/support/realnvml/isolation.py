"""Runs a function, or a whole test, with its own mounts, processes and network."""

import ctypes
import os
import pathlib
import pickle
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable
from typing import Any, NoReturn

from support import ROOT

NEW_MOUNTS, NEW_UTS, NEW_IPC, NEW_PIDS, NEW_NETWORK = 0x20000, 0x4000000, 0x8000000, 0x20000000, 0x40000000
READ_ONLY, REMOUNT, BIND, MOVE, RECURSIVE, PRIVATE, SHARED = 1, 0x20, 0x1000, 0x2000, 0x4000, 0x40000, 0x100000
SET_DEATH_SIGNAL, SET_NAME, DROP_CAPABILITY = 1, 15, 24
# NVIDIA's programs try to load modules, and can reach I/O ports.
SYS_MODULE, SYS_RAWIO, SYS_BOOT = 16, 17, 22

_libc = ctypes.CDLL(None, use_errno=True)
# The control group for pods. It is set only inside.
cgroup = ""


def _check(result: int, what: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"{what}: {os.strerror(ctypes.get_errno())}")


def mount(source: str | pathlib.Path, target: str | pathlib.Path, kind: str = "", flags: int = 0,
          options: str = "") -> None:
    assert cgroup, "only inside isolation.run()"
    _check(_libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags),
                       options.encode()), f"mount {target}")


def _fork(work: Callable[[], object]) -> int:
    """The child ends after `work`, or with its parent."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    _child(work)


def _child(work: Callable[[], object]) -> NoReturn:
    try:
        _libc.prctl(SET_DEATH_SIGNAL, signal.SIGKILL)
        work()
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(0)


def _be_kernel_thread() -> None:
    """ndp trusts a list of processes only if it has this thread of the kernel."""
    _libc.prctl(SET_NAME, b"kthreadd")
    signal.pause()


def _be_init(work: Callable[[], object]) -> None:
    """Reaps orphans until `work` is done. All other processes then end with this one."""
    _fork(_be_kernel_thread)
    mount("", "/", flags=RECURSIVE | PRIVATE)
    mount("proc", "/proc", "proc")
    socket.sethostname("e2e")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for capability in SYS_MODULE, SYS_RAWIO, SYS_BOOT:
        _check(_libc.prctl(DROP_CAPABILITY, capability), "drop a capability")
    worker = _fork(work)
    while os.wait()[0] != worker:
        pass


def run(function: Callable[[], Any]) -> Any:
    """Returns the function's result. That needs root."""
    with tempfile.NamedTemporaryFile(prefix="ndp-driver.") as result:
        name = "/" + pathlib.Path(result.name).name

        def work() -> None:
            pickle.dump(function(), result)
            result.flush()

        def enter() -> None:
            global cgroup
            cgroup = name
            _check(_libc.unshare(NEW_MOUNTS | NEW_UTS | NEW_IPC | NEW_PIDS | NEW_NETWORK), "unshare")
            os.waitpid(_fork(lambda: _be_init(work)), 0)

        try:
            os.waitpid(_fork(enter), 0)
        finally:
            if any(pathlib.Path("/sys/fs/cgroup").glob(f"*{name}")) or os.path.exists(f"/sys/fs/cgroup{name}"):
                subprocess.run([ROOT / "tests/e2e/cgroup.sh", "remove", name], check=True)
        pickled = pathlib.Path(result.name).read_bytes()
    assert pickled, "the isolated process ended without a result"
    return pickle.loads(pickled)
