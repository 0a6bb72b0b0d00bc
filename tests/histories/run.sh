#!/usr/bin/env bash
# Plays histories on the programs in NDP_BIN_DIR, by default the release build. --help lists the arguments.
set -euo pipefail
cd -P "$(dirname "$0")/../.."
NDP_BIN_DIR=$(realpath -m "${NDP_BIN_DIR:-build/release/bin}")
export NDP_BIN_DIR
tests/setup-venv.sh
exec tests/isolate.sh env PYTHONPATH=tests build/venv/bin/python -m histories "$@"
