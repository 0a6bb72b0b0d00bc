"""The programs for arm64, and the emulator that runs them."""

from support import ROOT

PROGRAMS = ROOT / "build/arm64/bin"
QEMU = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu"]
