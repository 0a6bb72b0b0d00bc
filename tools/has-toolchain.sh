#!/usr/bin/env bash
# Succeeds if PATH has GCC 16 and CMake 4.4 or later, and Python 3.15. Otherwise it says what is missing.
set -euo pipefail
path=$PATH
# shellcheck source=tools/environment.sh
source "$(dirname "$0")/environment.sh"
# A release does not use the programs in build/conda.
PATH=$path

missing=''
gcc=$(g++ -dumpfullversion 2>/dev/null) || true
cmake=$(cmake --version 2>/dev/null | sed -n 's/^cmake version //p') || true
at_least "$gcc" 16 || missing+=", GCC 16"
at_least "$cmake" 4.4 || missing+=", CMake 4.4"
"$python" -V &>/dev/null || missing+=", ${python/python/Python }"
[[ -z $missing ]] || { echo "ndp needs tools that are not in PATH: ${missing#, }." >&2 && exit 1; }
