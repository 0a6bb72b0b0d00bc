#!/usr/bin/env bash
# Makes build/venv, the virtual environment of the Python tests, unless it is there and complete.
# Usage: tests/setup-venv.sh [FOLDER]
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tools/environment.sh
source tools/environment.sh
venv=${1:-build/venv}
wanted=$(cat .python-version tests/python/requirements.txt | sha256sum | cut -c1-64)
if [ -f "$venv/complete" ] && [ "$(cat "$venv/complete")" = "$wanted" ]; then exit 0; fi
mkdir -p "$(dirname "$venv")"
"$(real_python)" -m venv --clear "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check -r tests/python/requirements.txt
echo "$wanted" > "$venv/complete"
