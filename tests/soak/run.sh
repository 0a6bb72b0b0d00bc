#!/usr/bin/env bash
# Tests the release build with hundreds of restarts, reloads and driver sessions, and with the
# largest list. Also checks how fast the plugin stops.
set -euo pipefail
# shellcheck source=tests/arguments.sh
source "$(dirname "$0")/../arguments.sh"
cd "$(dirname "$0")/../.."
export NDP_BIN_DIR="${NDP_BIN_DIR:-$PWD/build/release/bin}"
tests/setup-venv.sh
pytest=(build/venv/bin/python -m pytest -q)
# It asserts a time, so it does not run beside the rounds. Arguments choose among the other tests.
if [ $# -eq 0 ]; then NDP_STOP_WITHIN_S=2 "${pytest[@]}" tests/integration/test_stopping.py; fi
# The random rounds mostly wait, so more of them run at once than there are processors.
# Lengths differ much, so the long tests come first, and `loadgroup` hands out one test at a time.
mapfile -t others < <(find tests/soak -name 'test_*.py' ! -name test_soak.py | sort)
$names_tests || set -- tests/soak/test_soak.py "${others[@]}" "$@"
exec "${pytest[@]}" -n 8 --dist=loadgroup "$@"
