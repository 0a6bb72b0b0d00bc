#!/bin/sh
# Builds only `kubectl ndp`, without gRPC and without calls that need Linux: build/portable/bin/kubectl-ndp.
# The libraries come from the active conda environment, from Homebrew or from the system. It installs nothing.
# Usage: [JOBS=N] tools/portable-plugin.sh [OPTION OF CMAKE]...
#
# This script is for a POSIX shell, because macOS has an old bash and no GNU tools.
set -eu
cd -P "$(dirname "$0")/.."

missing=
for program in cmake ninja; do
  command -v $program >/dev/null || missing="$missing $program"
done
if [ -n "$missing" ]; then
  printf '%s\n' "kubectl-ndp needs programs that are missing. Install them with one of these commands:" \
    "  brew install$missing" "  conda install --channel conda-forge$missing" >&2
  exit 1
fi

brew_prefix=$(brew --prefix 2>/dev/null) || true
cmake -G Ninja -S . -B build/portable -DNDP_PORTABLE=ON -DNDP_PCH=OFF -DCMAKE_BUILD_TYPE=Demo \
  -DCMAKE_CXX_FLAGS_DEMO=-DNDEBUG "-DCMAKE_PREFIX_PATH=${CONDA_PREFIX:-};$brew_prefix" "$@"
cmake --build build/portable ${JOBS:+"-j$JOBS"}
