"""The only place where the tests of `make test` may branch on their privileges.

CI runs them as an ordinary user. tests/conftest.py then lists each test that was skipped or has called one of these
functions, and root reruns that list.
"""

import contextlib
import os
import pathlib
import stat
import subprocess

import pytest

_CAN_MOUNT = subprocess.run("unshare --mount true", shell=True, capture_output=True, check=False).returncode == 0
_has_branched = False

needs_root = pytest.mark.skipif(not _CAN_MOUNT, reason="needs root")


def note_branch() -> None:
    """Call it directly if a program, and not the test, takes another path for root."""
    global _has_branched
    _has_branched = True


def take_branched() -> bool:
    """Whether anything has branched on privileges since the last call."""
    global _has_branched
    result, _has_branched = _has_branched, False
    return result


def is_root() -> bool:
    note_branch()
    return os.geteuid() == 0


def can_mount() -> bool:
    note_branch()
    return _CAN_MOUNT


def unshare() -> list[str]:
    """The start of a command that may mount, in a user namespace if necessary."""
    return ["unshare", "--mount", *([] if is_root() else ["--map-root-user"])]


def make_device_if_permitted(path: pathlib.Path, major: int, minor: int) -> None:
    note_branch()
    with contextlib.suppress(PermissionError):
        os.mknod(path, 0o666 | stat.S_IFCHR, os.makedev(major, minor))
