#!/usr/bin/env bash
# Tests the release build with hundreds of restarts, reloads and driver sessions, and with the
# largest list. Also checks how fast the plugin stops.
set -euo pipefail
cd "$(dirname "$0")/../.."
export NDP_BIN_DIR="${NDP_BIN_DIR:-$PWD/build/release/bin}"
tests/setup-venv.sh
export NDP_STOP_WITHIN_S=2
# The random rounds mostly wait, so more of them run at once than there are processors.
exec build/venv/bin/python -m pytest -q -s -n 8 tests/soak tests/integration/test_stopping.py "$@"
