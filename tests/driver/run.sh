#!/usr/bin/env bash
# Tests with NVIDIA's real libraries and programs, without a GPU. Arguments go to pytest: run.sh -k 550.
# `-m release` runs the slow variants instead, and `-m last_release` those that need NDP_LAST_RELEASE.
# NDP_BIN_DIR names the programs under test; the default is the release build's.
#
# Tests with real containers need the programs of `make go-programs`.
# The real libcuda creates device nodes, so the tests get their own /dev. That needs root.
set -euo pipefail
# shellcheck source=tests/arguments.sh
source "$(dirname "$0")/../arguments.sh"
cd "$(dirname "$0")/../.."

if [[ -z ${NDP_PRIVATE_DEV:-} ]]; then
  export NDP_BIN_DIR="${NDP_BIN_DIR:-$PWD/build/release/bin}"
  if [[ ! -x $NDP_BIN_DIR/ndp ]]; then
    echo "driver-test: $NDP_BIN_DIR/ndp is missing; run make build" >&2
    exit 1
  fi
  if ! unshare --mount --pid --fork true; then
    echo "driver-test: needs root, to give the tests their own /dev" >&2
    exit 1
  fi
  tests/driver/prepare.sh
  if ! cmp -s tests/driver/cuda-requirements.txt build/driver/cuda/requirements.txt; then
    tests/setup-venv.sh
    rm -rf build/driver/cuda
    build/venv/bin/pip install --quiet --disable-pip-version-check --no-deps --target build/driver/cuda \
      -r tests/driver/cuda-requirements.txt
    cp tests/driver/cuda-requirements.txt build/driver/cuda/requirements.txt
  fi
  NDP_PRIVATE_DEV=1 exec unshare --mount --pid --fork --kill-child --mount-proc tests/driver/run.sh "$@"
fi

if [[ $$ -ne 1 ]]; then
  echo "driver-test: unset NDP_PRIVATE_DEV; this script sets it" >&2
  exit 1
fi
mount -t tmpfs -o mode=0755 ndp-dev /dev
for device in null:3 zero:5 random:8 urandom:9; do mknod -m 0666 "/dev/${device%:*}" c 1 "${device#*:}"; done
mkdir -m 1777 /dev/shm
ln -s /proc/self/fd /dev/fd

$names_tests || set -- tests/driver "$@"
# These tests wait even more than others.
export NDP_TEST_JOBS=${NDP_TEST_JOBS:-$(($(nproc) * 6))}
# No exec: this shell reaps orphans, and all remaining processes end with it.
tests/run-python.sh -m "not release and not last_release" "$@" || exit
