#!/usr/bin/env bash
# The tests of `kubectl ndp` with the program of tools/portable-plugin.sh, through a real kubectl. Arguments go
# to pytest. NDP_BIN_DIR has the other programs; the default is the release build's.
set -euo pipefail
# shellcheck source=tests/arguments.sh
source "$(dirname "$0")/../arguments.sh"
cd -P "$(dirname "$0")/../.."

programs=build/portable/test-bin
rm -rf $programs
# Hard links, because some tests mount this directory where symbolic links would not resolve.
cp -al "${NDP_BIN_DIR:-build/release/bin}/." $programs
ln -f build/portable/bin/kubectl-ndp $programs
$names_tests || set -- tests/portable/test_smoke.py tests/integration/test_kubectl*.py \
  tests/integration/test_{first_mistakes,guides,observe,pod_use}.py "$@"
# Fails without a kubectl, because the tests would be skipped.
NDP_KUBECTL=$(tools/kubectl.sh)
NDP_KUBECTL=$NDP_KUBECTL NDP_BIN_DIR=$programs NDP_TEST_PORTABLE=1 exec tests/run-python.sh "$@"
