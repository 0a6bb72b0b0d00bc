"""A bench that uses tests/support imports this first. It starts the bench again with the Python of the tests."""

import os
import pathlib
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
PYTHON = ROOT / "build/venv/bin/python"
if pathlib.Path(sys.executable).parent != PYTHON.parent:
    if os.spawnl(os.P_WAIT, ROOT / "tests/setup-venv.sh", "setup-venv.sh"):
        sys.exit("cannot set up build/venv")
    os.execv(PYTHON, [str(PYTHON), *sys.argv])
os.environ["NDP_BIN_DIR"] = os.path.abspath(os.environ.get("NDP_BIN_DIR", ROOT / "build/release/bin"))
sys.path.insert(0, str(ROOT / "tests"))
