#!/usr/bin/env bash
# Copies one program for the tests from a package of conda-forge. Without micromamba it fails quietly,
# and the caller compiles the program.
# Usage: tools/conda-program.sh PACKAGE=VERSION PROGRAM TARGET
set -euo pipefail
command -v micromamba >/dev/null || exit 1
prefix=$(mktemp -d)
trap 'rm -rf "$prefix"' EXIT
micromamba create --quiet --yes --no-deps --override-channels --channel conda-forge --prefix "$prefix/env" "$1"
install -D -m 755 "$prefix/env/bin/$2" "$3"
