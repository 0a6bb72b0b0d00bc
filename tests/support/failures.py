"""Keeps the logs of real nodes as they are when a test fails. Its fixtures then delete the pods, and their logs."""

import pathlib
import re
import tempfile
import time
import traceback
from typing import Protocol

from support import ROOT

FOLDER = ROOT / "build/failed"


class HasLogs(Protocol):
    name: str

    def save_state(self, folder: pathlib.Path) -> None: ...


# A node stays here after it has ended, because a failure of its start is reported only then.
nodes: list[HasLogs] = []


def keep_logs(test: str, failure: str) -> pathlib.Path:
    """Returns their new directory, which no later run changes."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    name = re.sub(r"[^\w.]+", "-", f"{time.strftime('%Y%m%d-%H%M%S')} {test[:120]} ")
    folder = pathlib.Path(tempfile.mkdtemp(prefix=name, dir=FOLDER))
    folder.chmod(0o755)
    (folder / "failure.txt").write_text(failure, errors="replace")
    for node in nodes:
        (folder / node.name).mkdir(exist_ok=True)
        try:
            node.save_state(folder / node.name)
        except Exception:  # the node may be broken in any way, and the test's own failure must still be shown
            (folder / node.name / "incomplete.txt").write_text(traceback.format_exc())
    return folder
