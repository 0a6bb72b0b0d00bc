#!/usr/bin/env bash
# Builds what tools/configure.sh has configured.
# Usage: tools/build.sh demo|test [OPTION OF cmake --build]...
set -euo pipefail
# shellcheck source=tools/environment.sh
source "$(dirname "$0")/environment.sh"
directory=$clone/build/demo
[[ $1 == demo ]] || directory=$test_build
exec cmake --build "$directory" "${@:2}"
