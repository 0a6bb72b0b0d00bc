"""The memory of a plugin, for tests that limit its growth."""

import pathlib
import re

from support.sim.node import Plugin

# The plugin needs these variables. AddressSanitizer would otherwise keep freed memory, and add
# several MiB of stack frames, which vary from run to run.
MEASURABLE = {"ASAN_OPTIONS": "detect_container_overflow=0:quarantine_size_mb=0:detect_stack_use_after_return=0"}


def peak_mib(plugin: Plugin) -> float:
    status = pathlib.Path(f"/proc/{plugin.process.pid}/status").read_text()
    (kib,) = re.findall(r"VmHWM:\s+(\d+)", status)
    return int(kib) / 1024
