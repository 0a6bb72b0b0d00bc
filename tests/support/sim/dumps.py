"""The dumps of real machines in NDP_DUMPS, and what is known about them."""

import os
import pathlib
import re

DUMPS = os.environ.get("NDP_DUMPS")
FILES = [
    file
    for file in (sorted(pathlib.Path(DUMPS).glob("*/*")) if DUMPS else [])
    if file.suffix == ".xml" or "NVSMI LOG" in file.read_text(errors="replace")
]
# All others are healthy. An empty set is a fault that the plugin misses, and only the selftest finds.
BROKEN = {
    "a10-remap-pending": {(0, "RowRemapPending")},
    "8xh100-power-brake": {(gpu, "HardwareSlowdown") for gpu in range(8)},
    "8xh100-one-power-brake": {(2, "HardwareSlowdown")},
    "8x4090-addressing-mode-error": set(),
}


def mig_layout(text, gpu):
    """Only the output of `nvidia-smi -L` has the names. The one dump without it is of an A100."""
    units = gpu.all("/mig_device.*/multiprocessor_count")
    return ",".join(
        re.findall(r"^ +MIG (\d\S+) +Device", text, re.MULTILINE)
        or [f"{int(count) // 14}g.{round(size / 1024)}gb" for count, size in zip(units, gpu.mig_sizes, strict=True)]
    )
