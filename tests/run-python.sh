#!/usr/bin/env bash
# The tests written in Python, against the programs of one build (NDP_BIN_DIR, default that of
# `make test`). Arguments go to pytest: `-k fence`, or files if not all of them. Most of a test is waiting,
# so eight run at a time for each processor (NDP_TEST_JOBS). The default is at most 32, because a user
# usually has only 128 inotify instances.
set -euo pipefail
# shellcheck source=tests/arguments.sh
source "$(dirname "$0")/arguments.sh"
cd -P "$(dirname "$0")/.."
# shellcheck source=tools/environment.sh
source tools/environment.sh
# Without links, because isolate.sh shows the tests only real paths.
NDP_BIN_DIR=$(realpath -m "${NDP_BIN_DIR:-$test_build/bin}")
export NDP_BIN_DIR
# Debian's abseil was built without ASan: its containers and ours disagree on annotations.
export ASAN_OPTIONS="detect_container_overflow=0:${ASAN_OPTIONS:-}"
tests/setup-venv.sh
$names_tests || set -- tests/integration tests/python "$@"
# The browser and NVIDIA's real libraries need more of the machine. They are not a part of `make test`.
if [[ " $*" != *" tests/page"* && " $*" != *" tests/driver"* ]]; then
  isolate=tests/isolate.sh
  # Now, because the tests have no network. Without a kubectl, those that need it are skipped.
  NDP_KUBECTL=$(tools/kubectl.sh) || [[ -z ${CI:-} ]]
  export NDP_KUBECTL
fi
jobs=$(($(nproc) * 8))
# In a new clone, each worker would otherwise compile all test modules. The workers report any error.
$names_tests || ${isolate:-} build/venv/bin/python -m pytest --collect-only "$@" &>/dev/null || true
exec ${isolate:-} build/venv/bin/python -m pytest -q -rfEs -n "${NDP_TEST_JOBS:-$((jobs < 32 ? jobs : 32))}" "$@"
