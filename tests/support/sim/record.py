"""Records a simulated node, and reads and replays recordings."""

from __future__ import annotations

import json
import os
import pathlib
import subprocess
from collections.abc import Sequence
from typing import Any

from support.sim.node import BIN, LIMIT_S, Node

Lines = list[dict[str, Any]]


def start_recording(node: Node, *args: str, driver_root: str = "", before: Sequence[str] = (),
                    env: dict[str, str] | None = None) -> subprocess.Popen[str]:
    """Writes the file `recording.jsonl` in the node's directory."""
    return subprocess.Popen(
        [*before, str(BIN / "ndp"), "selftest", f"--record={node.dir / 'recording.jsonl'}", f"--host-root={node.root}",
         f"--driver-root-ctr-path={node.root / driver_root}", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}",
         *args],
        env=os.environ | {"TMPDIR": str(node.dir)} | (env or {}), stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        text=True)


def record(node: Node, *args: str, **how: Any) -> pathlib.Path:
    process = start_recording(node, *args, **how)
    output = process.communicate(timeout=10 * LIMIT_S)[0]
    file = node.dir / "recording.jsonl"
    assert read(file)[-1]["exitStatus"] == process.returncode, output
    assert "Sanitizer" not in output and "runtime error:" not in output, output
    return file


def read(file: pathlib.Path) -> Lines:
    return [json.loads(line) for line in file.read_text().splitlines()]


def write(file: pathlib.Path, lines: Lines) -> pathlib.Path:
    """Sets the count in the last line."""
    counted = [*lines[:-1], lines[-1] | {"lines": len(lines)}]
    file.write_text("".join(json.dumps(line) + "\n" for line in counted))
    return file


def replay(node: Node, file: pathlib.Path) -> str:
    """Makes the machine in place of the node's own. Returns the driver root, as `start_plugin` takes it."""
    node.sim("up", "--replay", str(file))
    return str(read(file)[0]["driverRoot"]).lstrip("/")


def answers(lines: Lines, function: str, parameter: int) -> dict[str, str]:
    """An output of the calls that succeeded, by their first input."""
    return {line["in"][0]: line["out"][parameter] for line in lines
            if line.get("call") == function and line.get("status") == 0}


def unanswered(node: Node) -> list[str]:
    """The calls that clients have made and that the recording lacks."""
    return (node.root / ".ndp-sim/unanswered").read_text().splitlines()
