"""Notices when one of our programs crashes, however a test has started it. tests/conftest.py then fails the test.

A program may end by a signal only if a test has sent it that signal, and never by one that stands for a crash.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
from typing import Any

# A sanitizer's own status is 1, like that of an ordinary refusal.
SANITIZER_STATUS = 97
CRASHES = {signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV, signal.SIGSYS, signal.SIGTRAP}
# Also behind a shell, `unshare` or `kubectl`.
OURS = re.compile(r"""(^|[\s/'"])(ndp|ndp-kube|ndp-sim|kubectl-ndp|nvidia-device-plugin|gpu-feature-discovery|"""
                  r"""config-manager|mps-control-daemon)($|[\s'";])""")
# With this variable, `kubectl ndp` aborts if it reads a field that its query has dropped.
FIELD_CHECK = {"NDP_TEST_DROPPED_FIELDS": ""}
REPORT = re.compile(r"(ERROR|WARNING): \w+Sanitizer|:\d+: runtime error:")


def crash_in(status: int | None) -> str:
    """How a program has crashed, from its exit status as a shell or a runtime gives it. Empty if it has not."""
    if status == SANITIZER_STATUS:
        return "a sanitizer's report"
    return signal.Signals(status - 128).name if status and status - 128 in CRASHES else ""


def assert_no_report(log: str) -> None:
    """For the children of our programs, whose exit status no test sees."""
    found = REPORT.search(log)
    assert not found, log[max(0, found.start() - 200):found.end() + 4000]


def _with_sanitizer_status(env: Any) -> dict[str, str]:
    option = f"exitcode={SANITIZER_STATUS}"
    return dict(env) | {name: f"{option}:{env.get(name, '')}" for name in ("ASAN_OPTIONS", "UBSAN_OPTIONS")
                        if option not in env.get(name, "")}


class WatchedProcess(subprocess.Popen):
    def __init__(self, args: Any, *more: Any, **how: Any) -> None:
        self.command = str(args) if isinstance(args, str | os.PathLike) else shlex.join(map(os.fsdecode, args))
        self.sent: set[int] = set()
        self.last_output = ""
        ours = OURS.search(self.command)
        if ours and how.get("env") is not None:
            how["env"] = _with_sanitizer_status(how["env"])
        if how.get("env") is not None and (ours or "KUBECONFIG" in how["env"]):
            how["env"] = FIELD_CHECK | dict(how["env"])
        super().__init__(args, *more, **how)
        if ours:
            _watched[id(self)] = self

    def communicate(self, *args: Any, **how: Any) -> tuple[Any, Any]:
        output, errors = super().communicate(*args, **how)
        self.last_output = (errors or output or "")[-6000:]
        return output, errors

    def crash(self) -> str:
        """Of a process that has ended. Empty if it has not crashed."""
        if self.returncode >= 0:
            return crash_in(self.returncode)
        return "" if -self.returncode in self.sent - CRASHES else signal.Signals(-self.returncode).name


_watched: dict[int, WatchedProcess] = {}


def _note_signal(event: str, args: tuple[Any, ...]) -> None:
    if event in ("os.kill", "os.killpg"):
        for process in list(_watched.values()):
            if process.pid == abs(args[0]):
                process.sent.add(args[1])


def watch() -> None:
    """From now on. `subprocess.run` is covered too."""
    os.environ.update(_with_sanitizer_status(os.environ) | FIELD_CHECK)
    subprocess.Popen = WatchedProcess
    sys.addaudithook(_note_signal)


def new_crashes() -> list[str]:
    """Describes the programs that have crashed since the last call."""
    ended = [_watched.pop(key) for key, process in list(_watched.items()) if process.poll() is not None]
    return [f"ended by {process.crash()}: {process.command}\n{process.last_output}"
            for process in ended if process.crash()]
